"""These tests count requests, bytes and Raft entries."""

from tests.support.meter import long_transactions as long_transactions
from tests.support.meter import shared_url as shared_url
from tests.support.meter import short_transactions as short_transactions
from tests.support.meter import url as url
