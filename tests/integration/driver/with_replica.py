"""A `connect` fixture that runs each test both without and with a replica."""

import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from pyrqlite import Connection
from pyrqlite._replica.freshness import freshness_of
from tests.support import io_modes
from tests.support.clients import Connect
from tests.support.limits import without_timeouts

_DDL = re.compile(r"\b(CREATE|ALTER|DROP) ")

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
    replicas = _Replicas(connect, request.getfixturevalue("tmp_path"))
    with without_timeouts(), pytest.MonkeyPatch.context() as patch:
        for name in ("execute", "executescript"):
            patch.setattr(Connection, name, replicas.waiting_after_ddl(getattr(Connection, name)))
        patch.setattr(
            io_modes, "_call_blocking", replicas.waiting_after_ddl(io_modes._call_blocking)
        )
        yield replicas.connect


class _Replicas:
    """Opens connections and waits for downloads, during which the nodes would serve the reads."""

    def __init__(self, connect: Connect, folder: Path) -> None:
        self._connect = connect
        self._folder = folder
        self._opened: list[Connection] = []

    def connect(self, **options: Any) -> Connection:
        # Put each simulated process on a machine of its own.
        path = self._folder / f"replica{options.get('process', 0)}.db"
        connection = self._connect(**{"replica": path, **options})
        self._opened.append(connection)
        if not freshness_of(connection._session).asked_at:
            _wait_until_ready(connection)
        return connection

    def waiting_after_ddl(self, execute: Callable[..., Any]) -> Callable[..., Any]:
        def execute_and_wait(target: object, *args: Any, **kwargs: Any) -> Any:
            result = execute(target, *args, **kwargs)
            if args and isinstance(args[0], str) and _DDL.search(args[0]):
                opened = [connection for connection in self._opened if not connection.closed]
                # A download could wait for the lock of an open transaction.
                if not any(connection.in_transaction for connection in opened):
                    for connection in opened:
                        _wait_until_ready(connection)
            return result

        return execute_and_wait


def _wait_until_ready(connection: Connection) -> None:
    replica = connection.replica
    assert replica is not None
    assert replica.wait(10), replica.problem
