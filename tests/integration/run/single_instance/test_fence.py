"""An instance cannot write once its successor has begun a term."""

import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from typing import Any

import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite._cli.single_instance.instance_lease import InstanceLease
from pyrqlite.options import make_options
from tests.integration.run.single_instance.machines import STARTED, Machines
from tests.support.proxy import APPLY, Proxy, drop_response, forward, hold, wrap_action
from tests.support.rqlited import RqlitedNode
from tests.support.servers import RunningServer, reset_server
from tests.support.write_groups import gather_writes

LOST = "has lost the lease"
WRITES: dict[str, Callable[[Any], object]] = {
    "autocommit": lambda c: c.execute("INSERT INTO t VALUES (1)"),
    "returning": lambda c: c.execute("INSERT INTO t VALUES (1) RETURNING a").fetchall(),
    "many": lambda c: c.executemany("INSERT INTO t VALUES (?)", [[1], [2]]),
    "queued": lambda c: c.execute("INSERT INTO t VALUES (1)", queue=True),
    "commit": lambda c: [c.execute(sql) for sql in ("BEGIN", "INSERT INTO t VALUES (1)", "END")],
    "locked": lambda c: c.executescript("BEGIN IMMEDIATE; INSERT INTO t VALUES (1); COMMIT"),
    "script": lambda c: c.executescript("INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)"),
    "chain": lambda c: c.executescript("PRAGMA recursive_triggers = 1; INSERT INTO t VALUES (1)"),
    "keys": lambda c: c.executescript("PRAGMA foreign_keys = 0; UPDATE t SET a = 2 WHERE a > 0"),
    "ddl": lambda c: c.execute("DROP TABLE t"),
    "pragma": lambda c: c.execute("PRAGMA user_version = 1"),
}


class Instances:
    """Holders of the lease, one after another, and a connection without a term."""

    def __init__(self, url: str, tool: pyrqlite.Connection[Any]) -> None:
        self._url = url
        self._lease: InstanceLease | None = None
        self.tool = tool

    def take_over(self) -> int:
        if self._lease is not None:
            self._lease.release()
        self._lease = InstanceLease(make_options(self._url))
        self._lease.try_to_acquire()
        assert self._lease.is_acquired
        return self._lease.term

    def rows(self) -> list[Any]:
        return [a for (a,) in self.tool.execute("SELECT a FROM t")]


@pytest.fixture
def instances(server: RunningServer) -> Iterator[Instances]:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as tool:
        tool.execute("CREATE TABLE t (a)")
        yield Instances(server.url, tool)


def in_term(url: str, term: int) -> closing[pyrqlite.Connection[Any]]:
    connection = pyrqlite.connect(url, autocommit=True)
    connection._session.instance_term = term
    return closing(connection)


@pytest.mark.every_case
@pytest.mark.parametrize("kind", WRITES)
def test_only_the_latest_instance_writes(
    server: RunningServer, instances: Instances, kind: str
) -> None:
    assert_only_the_latest_instance_writes(server.url, instances, kind)


def assert_only_the_latest_instance_writes(url: str, instances: Instances, kind: str) -> None:
    first = instances.take_over()
    second = instances.take_over()

    with in_term(url, first) as old, pytest.raises(pyrqlite.OperationalError, match=LOST):
        WRITES[kind](old)
    assert instances.rows() == []
    assert instances.tool.execute("PRAGMA user_version").fetchall() == [(0,)]

    with in_term(url, second) as new:
        WRITES[kind](new)


@pytest.mark.rqlited
@pytest.mark.parametrize("kind", WRITES)
def test_node_with_foreign_keys(rqlited_with_keys: RqlitedNode, kind: str) -> None:
    url = rqlited_with_keys.url
    reset_server(url)
    with closing(pyrqlite.connect(url, autocommit=True)) as tool:
        tool.execute("CREATE TABLE t (a)")
        assert_only_the_latest_instance_writes(url, Instances(url, tool), kind)


def test_group_commit(server: RunningServer, instances: Instances) -> None:
    terms = [instances.take_over(), instances.take_over()]

    def insert(term: int) -> None:
        with in_term(server.url, term) as connection:
            connection.execute("INSERT INTO t VALUES (?)", [term])

    insert(terms[1])
    with gather_writes() as gathering:
        writes = [gathering.add(partial(insert, term)) for term in reversed(terms * 2)]

    assert [LOST in str(write.exception()) for write in writes] == [False, True] * 2
    assert instances.rows() == [terms[1]] * 3


def test_delayed_request_is_rejected(server: RunningServer, instances: Instances) -> None:
    with Proxy(server.url) as proxy:
        url = f"{proxy.url}/?discovery=false&exactly_once=false"
        with in_term(url, instances.take_over()) as old:
            old.execute("INSERT INTO t VALUES (1)")
            proxy.script(APPLY, hold)
            with pytest.raises(pyrqlite.OutcomeUnknownError):
                old.execute("INSERT INTO t VALUES (2)", timeout=0.2)

        instances.take_over()
        proxy.release_held()

    assert instances.rows() == [1]


@pytest.mark.parametrize("is_applied", [True, False])
def test_takeover_while_a_write_is_under_way(
    server: RunningServer, instances: Instances, is_applied: bool
) -> None:
    with (
        Proxy(server.url) as proxy,
        in_term(f"{proxy.url}/?discovery=false", instances.take_over()) as old,
    ):
        old.execute("INSERT INTO t VALUES (1)")

        if is_applied:
            proxy.script(APPLY, wrap_action(lambda: None, drop_response, instances.take_over))
            assert old.execute("INSERT INTO t VALUES (2)").rowcount == 1
        else:
            proxy.script(APPLY, wrap_action(instances.take_over, forward, lambda: None))
            with pytest.raises(pyrqlite.OperationalError, match=LOST):
                old.execute("INSERT INTO t VALUES (2)")

    assert instances.rows() == ([1, 2] if is_applied else [1])


def test_node_that_has_missed_a_takeover_applies_the_writes(
    server: RunningServer, instances: Instances
) -> None:
    with in_term(server.url, instances.take_over() + 1) as new:
        new.execute("INSERT INTO t VALUES (1)")


def test_restore_does_not_revive_an_instance(server: RunningServer, instances: Instances) -> None:
    with in_term(server.url, instances.take_over()) as old:
        reset_server(server.url)
        with pytest.raises(pyrqlite.OperationalError, match=LOST):
            old.execute("CREATE TABLE u (a)")

        instances.take_over()
        with pytest.raises(pyrqlite.OperationalError, match=LOST):
            old.execute("CREATE TABLE u (a)")


def test_instance_cannot_replace_the_database(server: RunningServer, instances: Instances) -> None:
    with (
        closing(pyrqlite.sqlite3.connect(":memory:")) as memory,
        closing(pyrqlite.sqlite3.connect(server.url)) as disk,
    ):
        memory.execute("CREATE TABLE u (a)")
        disk._session.instance_term = instances.take_over()

        with pytest.raises(pyrqlite.NotSupportedError, match="cannot replace"):
            memory.backup(disk)
        with pytest.raises(pyrqlite.NotSupportedError, match="cannot replace"):
            disk.deserialize(memory.serialize())

        disk.backup(memory)
        assert memory.execute("SELECT a FROM t").fetchall() == []


def test_child_process_inherits_the_term(
    server: RunningServer, instances: Instances, machines: Machines
) -> None:
    """A process that has escaped the supervision still has its environment."""
    machine = machines.start(server.url, "sh", "-c", f"export -p > ../variables; echo {STARTED}")
    assert machine.wait(60) == 0
    instances.take_over()

    write = "import sqlite3; sqlite3.connect('../machine-1/app.db').execute('DROP TABLE t')"
    child = machines.run(["sh", "-c", '. ../variables; "$@"', "sh", sys.executable, "-c", write])

    assert child.wait(60) == 1
    assert f"OperationalError: this instance of the application {LOST}" in child.output
