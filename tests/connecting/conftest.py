"""Shared fixtures for the connection tests."""

from tests.support.connections import connect_autocommit as connect_autocommit
from tests.support.connections import files as files
from tests.support.connections import transport as transport
