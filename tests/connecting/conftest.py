"""The shared fixtures that these tests use."""

from tests.support.connections import connect as connect
from tests.support.connections import files as files
from tests.support.connections import transport as transport
