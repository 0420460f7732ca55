"""These tests count requests, bytes and Raft entries."""

from tests.support.cost_fixtures import long_transactions as long_transactions
from tests.support.cost_fixtures import shared_url as shared_url
from tests.support.cost_fixtures import short_transactions as short_transactions
from tests.support.cost_fixtures import url as url
