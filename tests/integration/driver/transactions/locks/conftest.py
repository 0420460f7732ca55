"""These tests also run with a replica."""

from tests.integration.driver.with_replica import connect as connect
from tests.integration.driver.with_replica import has_replica as has_replica
