"""pytest fixtures that run an embedded server on a temporary database."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from rqlite_embedded.server import EmbeddedServer


@pytest.fixture
def rqlite_server() -> Iterator[EmbeddedServer]:
    """A running server with an empty database for each test. Connect to its `url`."""
    yield from _serve()


@pytest.fixture(scope="session")
def rqlite_server_session() -> Iterator[EmbeddedServer]:
    """A running server shared by all tests in the session. Connect to its `url`."""
    yield from _serve()


def _serve() -> Iterator[EmbeddedServer]:
    # Import lazily, because pytest loads this plugin even when no test uses its fixtures.
    from rqlite_embedded.server import EmbeddedServer

    with EmbeddedServer() as server:
        yield server
