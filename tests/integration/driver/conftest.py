"""Servers, connections, and the clocks for lock waits and transaction ages."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from pyrqlite import Connection
from rqlite_embedded import EmbeddedServer, Options
from tests.support.clients import Connect
from tests.support.clients import client as client
from tests.support.clients import connect as connect
from tests.support.clients import other as other
from tests.support.clients import schema_script as schema_script
from tests.support.fake_clock import FakeClock
from tests.support.servers import RunningServer, empty_url
from tests.support.sqlite_oracle import both as both
from tests.support.waiting import Clock


@pytest.fixture
def empty_server(request: pytest.FixtureRequest) -> Iterator[Callable[[str, bool], str]]:
    """A function that returns the URL of an empty "embedded" or "rqlited" server."""
    with ExitStack() as stack:

        def url_of(kind: str, has_fk: bool) -> str:
            if kind == "embedded":
                return stack.enter_context(EmbeddedServer(None, Options(fk=has_fk))).url
            return empty_url(request, "rqlited_with_keys" if has_fk else "rqlited_node")

        yield url_of


@pytest.fixture(params=[True, False], ids=["fk", "no-fk"])
def has_fk(request: pytest.FixtureRequest) -> bool:
    return request.param


@pytest.fixture(params=["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)])
def any_server(request: pytest.FixtureRequest, has_fk: bool, empty_server: Callable) -> str:
    """The URL of a server with an empty database, parametrized like `server` and over `-fk`."""
    return empty_server(request.param, has_fk)


@pytest.fixture
def url(server: RunningServer) -> str:
    """The URL of an empty database. Override this to give `connection` another server."""
    return server.url


@pytest.fixture
def connection(url: str, connect_autocommit: Connect) -> Connection:
    """A connection to `url`, in autocommit mode."""
    return connect_autocommit(url)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch, fake_clock: FakeClock) -> Clock:
    """A fake clock for lock waiters. Background lease renewal is disabled."""
    return Clock(monkeypatch)


@pytest.fixture(params=["young", "old"])
def each_age(request: pytest.FixtureRequest, fake_clock: FakeClock) -> None:
    """Run the test with short ("young") and long ("old") transactions.

    A short transaction's commit checks only versions. A long transaction also rechecks its results.
    """
    if request.param == "old":
        fake_clock.be_slow()
