"""Shared fixtures for the administration tests."""

from tests.support.connections import connect as connect
from tests.support.connections import transport as transport
