"""DDL that runs while a write waits in a node's queue cannot make the nodes differ."""

from collections.abc import Iterator
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection
from tests.support.clients import query
from tests.support.node_contents import contents
from tests.support.rqlited import NodeOptions, RqlitedNode, wait_until
from tests.support.servers import NodeFactory

pytestmark = pytest.mark.rqlited

# The second request makes the node apply its queue.
HELD_QUEUE = ("-write-queue-timeout", "1h", "-write-queue-batch-size", "2")
LOGGED = "CREATE TRIGGER logged AFTER INSERT ON t BEGIN INSERT INTO {}; END"


@pytest.fixture
def node(rqlited_factory: NodeFactory) -> RqlitedNode:
    return rqlited_factory(NodeOptions(extra=HELD_QUEUE))


@pytest.fixture
def connection(node: RqlitedNode) -> Iterator[Connection]:
    with closing(pyrqlite.connect(node.url, autocommit=True, clock=lambda: 1e9)) as opened:
        opened.executescript("""
            CREATE TABLE t (id INTEGER PRIMARY KEY, a, made DEFAULT CURRENT_DATE);
            CREATE TABLE log (a);
            CREATE TABLE stamped (a, at DEFAULT CURRENT_TIMESTAMP);
            CREATE TABLE flush (a);
        """)
        yield opened


def run_while_queued(connection: Connection, script: str) -> None:
    connection.executemany("INSERT INTO t (a) VALUES (?)", [(1,), (2,)], queue=True)
    connection.executescript(script)
    connection.execute("INSERT INTO flush VALUES (1)", queue=True)
    wait_until(lambda: query(connection, "SELECT 1 FROM flush"), what="the queue is applied")


@pytest.mark.parametrize(
    ("script", "logged"),
    [
        (LOGGED.format("log VALUES (CURRENT_DATE)"), ["2001-09-09"] * 2),
        (LOGGED.format("log VALUES (new.a)"), [1, 2]),
        ("ALTER TABLE t ADD b; CREATE INDEX by_a ON t (a)", []),
        ("ALTER TABLE t ADD current_timezone CHECK (current_timezone <> '')", []),
        ("ALTER TABLE t ADD is_current_date; ALTER TABLE t ADD current_time", []),
        ("ALTER TABLE t ADD due DEFAULT 'now' CHECK (due IN ('now', '()'))", []),
        (LOGGED.format("log VALUES ('now'); UPDATE log SET a = changes()"), [1, 1]),
        ("CREATE TABLE other (at DEFAULT CURRENT_TIME)", []),
    ],
)
def test_write_is_applied(connection: Connection, script: str, logged: list[object]) -> None:
    run_while_queued(connection, script)

    assert query(connection, "SELECT a FROM t") == [(1,), (2,)]
    assert [value for (value,) in query(connection, "SELECT a FROM log")] == logged


def test_new_random_trigger_survives_a_replay(connection: Connection, node: RqlitedNode) -> None:
    run_while_queued(connection, LOGGED.format("log VALUES (random())"))
    before = contents(node)

    node.kill()
    node.restart()

    assert connection.execute("SELECT count(DISTINCT a) FROM log", level="strong").fetchone() == (
        2,
    )
    assert contents(node) == before


@pytest.mark.parametrize(
    "script",
    [
        LOGGED.format("stamped (a) VALUES (new.a)"),
        LOGGED.format("log VALUES (randomblob(new.a))"),
        "DROP TABLE t; CREATE TABLE t (a, made DEFAULT CURRENT_DATE, key DEFAULT (random()))",
        "DROP TABLE t; CREATE TABLE t (a, made DEFAULT CURRENT_DATE, at DEFAULT (time ('now')))",
        "DROP TABLE t; CREATE TABLE t (a CHECK (a<CURRENT_DATE), made DEFAULT CURRENT_DATE)",
        f"INSERT INTO t (id) VALUES ({2**63 - 1})",
    ],
)
def test_write_that_would_differ_is_skipped(connection: Connection, script: str) -> None:
    run_while_queued(connection, script)

    assert query(connection, "SELECT a FROM t WHERE a") == []
