"""These tests also run with a replica."""

from tests.transactions.with_replica import connect as connect
from tests.transactions.with_replica import has_replica as has_replica
