"""An emulated PRAGMA is honoured or rejected, regardless of who created the schema and when."""

import json
from typing import Any

import pytest

from pyrqlite import Connection, NotSupportedError
from tests.support.clients import query
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.plain_http import PlainClient
from tests.support.servers import RunningServer

io_mode = sync_only  # these tests do not depend on the I/O mode

LOGGED = "CREATE TRIGGER logged AFTER DELETE ON t BEGIN INSERT INTO plain VALUES (old.id, 0); END"
REPLACE = "REPLACE INTO t VALUES (1, 0, 'new')"


@pytest.fixture
def connection(other: Connection) -> Connection:
    other.executescript(
        "INSERT INTO t VALUES (1, 0, 'Ann'), (2, 0, 'ann'); "
        "PRAGMA recursive_triggers = ON; PRAGMA case_sensitive_like = ON"
    )
    return other


@pytest.mark.parametrize(
    "script",
    [
        "CREATE TABLE c (v CHECK (v LIKE 'a%')); INSERT INTO c VALUES ('Ann')",
        "CREATE VIEW v AS SELECT * FROM t WHERE b LIKE 'a%'; CREATE TABLE c AS SELECT * FROM v",
    ],
)
def test_script_is_checked_against_its_own_ddl(connection: Connection, script: str) -> None:
    with pytest.raises(NotSupportedError, match="= OFF"):
        connection.executescript(script)
    assert query(connection, "SELECT b FROM t ORDER BY id") == [("Ann",), ("ann",)]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("DROP TRIGGER logged", LOGGED),
        ("PRAGMA recursive_triggers = 0", "PRAGMA recursive_triggers = 1"),
    ],
)
def test_script_may_avoid_unsupported_combination(
    connection: Connection, before: str, after: str
) -> None:
    connection.execute(LOGGED)
    connection.executescript(f"{before}; {REPLACE}; {after}")
    assert query(connection, "SELECT b FROM t WHERE id = 1") == [("new",)]


@pytest.mark.parametrize(
    ("definition", "sql"),
    [
        ("", "CREATE TABLE c AS SELECT * FROM t WHERE b LIKE 'a%'"),
        ("", "ALTER TABLE t ADD COLUMN c CHECK (b LIKE 'a%')"),
        ("", "CREATE UNIQUE INDEX i ON t (lower(b)) WHERE b LIKE 'a%'"),
        (
            "CREATE UNIQUE INDEX i ON t (lower(b)) WHERE b LIKE 'b%'",
            "INSERT OR IGNORE INTO t (b) VALUES ('bob'), ('Bob')",
        ),
        ("ALTER TABLE t ADD COLUMN c AS (b LIKE 'a%')", "SELECT c FROM t"),
        (
            "ALTER TABLE t ADD COLUMN x AS (b LIKE 'a%')",
            "DELETE FROM t WHERE id IN (SELECT id FROM t NATURAL JOIN plain)",
        ),
        ("ALTER TABLE t ADD COLUMN c AS (b LIKE 'a%')", "SELECT (1, 0, 'Ann', 1) IN t"),
    ],
)
def test_like_outside_of_views_and_triggers(
    connection: Connection, client: Connection, definition: str, sql: str
) -> None:
    client.executescript(definition)
    with pytest.raises(NotSupportedError, match="case_sensitive_like = OFF"):
        connection.execute(sql)


def test_a_like_that_the_statement_does_not_reach(
    connection: Connection, client: Connection
) -> None:
    client.executescript(
        "ALTER TABLE t ADD COLUMN c AS (b LIKE 'a%'); CREATE UNIQUE INDEX i ON u (n) WHERE name LIKE 'a%'"
    )
    assert query(connection, "SELECT count(*), max(id) FROM t") == [(2, 2)]
    assert connection.execute("DELETE FROM t WHERE id = 1").rowcount == 1
    assert connection.execute("UPDATE u SET id = 3").rowcount == 0
    for sql in "SELECT * FROM t", "UPDATE u SET name = 'A'":
        with pytest.raises(NotSupportedError):
            connection.execute(sql)


def test_only_views_need_a_schema_check(connection: Connection) -> None:
    connection.execute("SELECT b FROM t")
    sent = count_requests(connection)
    connection.execute(
        "WITH c AS (SELECT b FROM t) SELECT b FROM c, json_each('[1]'), sqlite_master"
    )
    assert len(sent.requests) == 1


def test_schema_check_at_level_none_is_one_local_query(connection: Connection) -> None:
    connection.execute("CREATE VIEW v AS SELECT b FROM t")
    connection.execute("SELECT b FROM v")
    sent = count_requests(connection)
    connection.execute("SELECT b FROM v", level="none")
    look, _ = sent.requests
    assert len(json.loads(look.body or b"")) == 1
    assert look.parameters["level"] == "none"


def test_schema_read_at_level_none_is_cached(connection: Connection) -> None:
    connection.execute("SELECT b FROM t")
    connection.execute("CREATE VIEW v AS SELECT b FROM t")
    connection.execute("SELECT b FROM t", level="none")
    sent = count_requests(connection)
    connection.execute("SELECT b FROM t", level="none")
    assert len(sent.requests) == 1
    connection.execute("SELECT b FROM v", level="none")
    assert len(sent.requests) == 3


@pytest.mark.parametrize("options", [{"level": "none", "at_least": 1}, {"level": "auto"}])
def test_read_that_may_reach_leader_checks_leader_schema(
    connection: Connection, options: Any
) -> None:
    connection.execute("SELECT b FROM t")
    connection.execute("CREATE VIEW v AS SELECT b FROM t WHERE b LIKE 'a%'")
    sent = count_requests(connection)
    with pytest.raises(NotSupportedError, match="= OFF"):
        connection.execute("SELECT b FROM v", **options)
    assert all(request.kind.needs_leader for request in sent.requests)


def test_a_column_may_have_the_name_of_a_view(connection: Connection) -> None:
    connection.execute("CREATE VIEW b AS SELECT * FROM u WHERE name LIKE 'a%'")
    assert query(connection, "SELECT b FROM t WHERE b LIKE 'a%'") == [("ann",)]


@pytest.mark.parametrize("level", ["weak", "none"])
def test_view_just_created_by_another_client_is_detected(
    connection: Connection, server: RunningServer, level: Any
) -> None:
    connection.execute("UPDATE t SET a = 1")  # the schema is cached now
    with PlainClient(server.url) as shell:
        view = "CREATE VIEW v AS SELECT b FROM t WHERE b LIKE 'a%'"
        shell.send("POST", "/db/execute", json.dumps([view]).encode())
    with pytest.raises(NotSupportedError, match="= OFF"):
        connection.execute("SELECT b FROM v", level=level)


def test_trigger_just_created_externally_is_detected(
    connection: Connection, server: RunningServer
) -> None:
    connection.execute(REPLACE)  # the schema is cached now
    with PlainClient(server.url) as shell:
        shell.send("POST", "/db/execute", json.dumps([LOGGED]).encode())
    connection.execute(REPLACE)
    assert query(connection, "SELECT * FROM plain") == [(1, 0)]
