"""A `connect` fixture that runs each test both without and with a replica."""

import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from pyrqlite import Connection
from pyrqlite._replica.freshness import freshness_of
from tests.support import io_modes
from tests.support.clients import Connect
from tests.support.limits import without_timeouts

_DDL = re.compile(r"\b(CREATE|ALTER|DROP) ")
_EXECUTORS = ((Connection, "execute"), (Connection, "executescript"), (io_modes, "_call_blocking"))

# Omits a test's variant with a replica.
nodes_only = pytest.mark.parametrize("has_replica", [False], ids=["nodes"])


@pytest.fixture(
    params=[False, pytest.param(True, marks=pytest.mark.slow)], ids=["nodes", "replica"]
)
def has_replica(request: pytest.FixtureRequest) -> bool:
    """Whether the connections of `connect` have a replica."""
    return bool(request.param)


@pytest.fixture(name="has_replica", params=[False, True], ids=["nodes", "replica"])
def replica_is_quick(request: pytest.FixtureRequest) -> bool:
    """Set `has_replica = replica_is_quick` in a test module to run its replica variants in CI."""
    return bool(request.param)


@pytest.fixture
def connect(
    connect: Connect, has_replica: bool, request: pytest.FixtureRequest
) -> Iterator[Connect]:
    """Extend the parent folder's `connect`. With `has_replica`, each connection has a replica."""
    if not has_replica:
        yield connect
        return

    folder = request.getfixturevalue("tmp_path")
    opened: list[Connection] = []

    def connect_with_replica(**options: Any) -> Connection:
        # Put each simulated process on a machine of its own.
        path = folder / f"replica{options.get('process', 0)}.db"
        connection = connect(**{"replica": path, **options})
        opened.append(connection)
        if not freshness_of(connection._session).asked_at:
            _wait_until_ready(connection)
        return connection

    with without_timeouts(), pytest.MonkeyPatch.context() as patch:
        for owner, name in _EXECUTORS:
            patch.setattr(owner, name, _waiting_after_ddl(getattr(owner, name), opened))
        yield connect_with_replica


def _waiting_after_ddl(execute: Callable[..., Any], opened: list[Connection]) -> Callable[..., Any]:
    """Make `execute` wait for downloads, during which the nodes would serve the reads."""

    def execute_and_wait(target: object, *args: Any, **kwargs: Any) -> Any:
        result = execute(target, *args, **kwargs)
        if args and isinstance(args[0], str) and _DDL.search(args[0]):
            still_open = [connection for connection in opened if not connection.closed]
            # A download could wait for the lock of an open transaction.
            if not any(connection.in_transaction for connection in still_open):
                for connection in still_open:
                    _wait_until_ready(connection)
        return result

    return execute_and_wait


def _wait_until_ready(connection: Connection) -> None:
    replica = connection.replica
    assert replica is not None
    assert replica.wait(10), replica.problem
