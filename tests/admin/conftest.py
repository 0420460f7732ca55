"""Shared fixtures for the administration tests."""

from tests.support.connections import connect_autocommit as connect_autocommit
from tests.support.connections import transport as transport
