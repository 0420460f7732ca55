"""ANALYZE stores SQLite's statistics, and leaves no state on the server."""

import json
import urllib.request
from collections.abc import Callable
from contextlib import closing
from typing import Any

import apsw
import pytest
from sqlalchemy import create_engine

import pyrqlite.sqlite3
from pyrqlite import Connection, DatabaseError
from tests.support.clients import query
from tests.support.plain_http import post
from tests.support.servers import RunningServer

JOBS = """
CREATE TABLE job (id INTEGER PRIMARY KEY, state TEXT, body TEXT);
CREATE INDEX by_state ON job (state);
CREATE INDEX failed ON job (body) WHERE state = 'failed';
CREATE TABLE note (body TEXT);
INSERT INTO job VALUES (0, 'done', 'x');
"""
GROW = """
INSERT INTO job WITH s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 4999)
SELECT i, 'done', 'x' FROM s ORDER BY i
"""
CLEAN_UP = "DELETE FROM job WHERE state = 'expired'"
STATISTICS = "SELECT * FROM sqlite_stat1 ORDER BY tbl, idx"
Send = Callable[[Connection, list[str]], None]


def execute_each(connection: Connection, statements: list[str]) -> None:
    for statement in statements:
        connection.execute(statement)


def in_script(connection: Connection, statements: list[str]) -> None:
    connection.executescript("; ".join(statements))


def in_transaction(connection: Connection, statements: list[str]) -> None:
    with connection.transaction():
        execute_each(connection, statements)


every_way = pytest.mark.parametrize("send", [execute_each, in_script, in_transaction])


@pytest.fixture(autouse=True)
def jobs(other: Connection) -> None:
    other.executescript(JOBS)


def in_sqlite(statements: list[str]) -> list[Any]:
    with closing(apsw.Connection(":memory:")) as plain:
        plain.execute("; ".join([JOBS, *statements])).fetchall()
        return plain.execute(STATISTICS).fetchall()


def on_write_connection(server: RunningServer, sql: str) -> Any:
    """Return the last value of a query's first row."""
    body = json.dumps(["DELETE FROM note WHERE 0", sql]).encode()
    with urllib.request.urlopen(f"{server.url}/db/request", body) as response:
        return json.load(response)["results"][1]["values"][0][-1]


@every_way
@pytest.mark.parametrize(
    ("limit", "sql"),
    [
        (0, "ANALYZE"),
        (100, "analyze main.job -- nightly"),
        (2**31 - 1, "ANALYZE"),
    ],
)
def test_as_in_sqlite(
    other: Connection, server: RunningServer, send: Send, limit: int, sql: str
) -> None:
    statements = [GROW, f"PRAGMA analysis_limit = {limit}", sql]
    send(other, statements)
    assert query(other, STATISTICS) == in_sqlite(statements)
    assert on_write_connection(server, "PRAGMA analysis_limit") == 0


def test_limit_belongs_to_the_connection(client: Connection, other: Connection) -> None:
    for argument in ("= 0x40", "= -1", "= none", ""):
        assert query(client, f"PRAGMA analysis_limit {argument}") == [(64,)]
    client.execute("ANALYZE")
    execute_each(other, [GROW, "ANALYZE"])
    assert query(other, STATISTICS) == in_sqlite([GROW, "ANALYZE"])


@every_way
def test_failure_leaves_no_limit(other: Connection, server: RunningServer, send: Send) -> None:
    with pytest.raises(DatabaseError, match="no such table: missing"):
        send(other, ["PRAGMA analysis_limit = 100", "ANALYZE missing"])
    assert on_write_connection(server, "PRAGMA analysis_limit") == 0


def test_rollback_leaves_nothing(other: Connection, server: RunningServer) -> None:
    execute_each(other, [GROW, "ANALYZE note", "PRAGMA analysis_limit = 9000"])
    execute_each(other, ["BEGIN", "ANALYZE", "ROLLBACK"])
    assert on_write_connection(server, "PRAGMA analysis_limit") == 0
    assert query(other, STATISTICS) == []


@every_way
def test_optimize_is_not_a_write(client: Connection, other: Connection, send: Send) -> None:
    execute_each(client, ["BEGIN IMMEDIATE", "DELETE FROM job"])
    version = query(other, "PRAGMA schema_version")  # a new version makes replicas download
    send(other, ["PRAGMA busy_timeout = 1", "PRAGMA optimize"])
    assert query(other, "PRAGMA schema_version") == version
    client.commit()


def test_dry_run_with_unchanged_statistics(client, calls):
    client.execute("ANALYZE")
    client.commit()
    calls.clear()

    assert client.execute("UPDATE job SET body = sqlite_version()").rowcount == 1
    assert [len(call.dry_runs) for call in calls] == [1]


def test_failed_script_stays_atomic(other: Connection) -> None:
    with pytest.raises(pyrqlite.IntegrityError):
        in_script(other, [GROW, "ANALYZE", GROW, "ANALYZE"])
    assert query(other, "SELECT count(*) FROM job") == [(1,)]


def test_change_log_is_not_scanned(other: Connection, server: RunningServer) -> None:
    with closing(pyrqlite.connect(server.url)) as reader:
        reader.changes(after="now", tables=["job"]).close()
    other.execute("ANALYZE")
    explain = "EXPLAIN QUERY PLAN SELECT seq, name FROM _pyrqlite_changes WHERE seq >= 9 LIMIT 2"
    assert on_write_connection(server, explain).startswith("SEARCH")


@pytest.mark.main
@pytest.mark.every_case
@pytest.mark.parametrize(("is_analyzed", "expected"), [(False, "3 2"), (True, "2 1")])
def test_write_keeps_the_leaders_statistics(
    other: Connection, server: RunningServer, is_analyzed: bool, expected: str
) -> None:
    add = "INSERT INTO visit (day) SELECT max(day) + 1 FROM visit WHERE day > 0 AND page = 'a'"
    other.executescript("""
        CREATE TABLE visit (day INT, page TEXT);
        CREATE INDEX visit_day ON visit (day);
        INSERT INTO visit VALUES (1, 'a');
    """)
    if is_analyzed:
        other.execute("ANALYZE")
    other.execute(add)

    post(server.url, "/db/execute", ["ANALYZE"])  # the driver does not see this
    other.execute(add)

    assert query(other, "SELECT stat FROM sqlite_stat1 WHERE tbl = 'visit'") == [(expected,)]
    assert query(other, "SELECT * FROM sqlite_stat1 WHERE tbl GLOB '_pyrqlite*'") == []

    # New statistics make replicas download the database, so equal ones must not be stored again.
    other.execute("ANALYZE")
    version = query(other, "PRAGMA schema_version")
    post(server.url, "/db/execute", ["ANALYZE _pyrqlite_versions"])
    other.execute(add)
    assert query(other, "PRAGMA schema_version") == version


def test_commit_keeps_the_leaders_statistics(other: Connection, server: RunningServer) -> None:
    execute_each(other, [GROW, CLEAN_UP])
    post(server.url, "/db/execute", ["ANALYZE"])
    in_transaction(other, [CLEAN_UP])

    [(stat,)] = query(other, "SELECT stat FROM sqlite_stat1 WHERE idx = 'by_state'")
    assert stat.startswith("5000 ")
    assert on_write_connection(server, "PRAGMA analysis_limit") == 0

    version = query(other, "PRAGMA schema_version")
    other.execute(CLEAN_UP)
    assert query(other, "PRAGMA schema_version") == version  # they are adopted only once


@pytest.mark.every_case
@pytest.mark.parametrize(("table", "rows"), [("job", "5000 "), ("note", "1 ")])
def test_new_statistics_do_not_repeat_a_feed(
    other: Connection, server: RunningServer, table: str, rows: str
) -> None:
    execute_each(other, ["INSERT INTO note VALUES ('first')", "ANALYZE", GROW])
    other.admin.track(table)
    other.execute(CLEAN_UP)
    with other.changes(after="now", follow=False) as feed:
        position = feed.position

    post(server.url, "/db/execute", ["ANALYZE"])
    other.execute(CLEAN_UP)

    assert list(other.changes(after=position, follow=False)) == []
    [(stat,)] = query(other, "SELECT stat FROM sqlite_stat1 WHERE idx = 'by_state'")
    assert stat.startswith(rows)


def test_new_statistics_wait_for_the_holder_of_the_lock(
    client: Connection, other: Connection, server: RunningServer
) -> None:
    execute_each(other, ["ANALYZE", GROW, CLEAN_UP])
    shared = query(other, "SELECT * FROM _pyrqlite_statistics")
    execute_each(client, ["BEGIN IMMEDIATE", "INSERT INTO note VALUES ('held')"])
    post(server.url, "/db/execute", ["ANALYZE"])

    other.execute("PRAGMA busy_timeout = 1")
    with pytest.raises(pyrqlite.OperationalError, match="locked"):
        other.execute(CLEAN_UP)
    in_transaction(other, ["SELECT state FROM job WHERE id = 0"])

    assert query(other, "SELECT * FROM _pyrqlite_statistics") == shared
    client.commit()


def test_sqlite3_with_other_state(other: Connection, server: RunningServer) -> None:
    statements = [
        "CREATE TEMP TABLE seen (id)",
        "CREATE TABLE run (job REFERENCES job)",
        "PRAGMA foreign_keys = OFF",
        "PRAGMA analysis_limit = 100",
        "INSERT INTO run VALUES (-1) RETURNING job",
        GROW,
    ]
    with closing(pyrqlite.sqlite3.connect(server.url)) as connection, connection:
        for statement in (*statements, "ANALYZE", "INSERT INTO note VALUES ('a') RETURNING body"):
            connection.execute(statement).fetchall()
    assert query(other, STATISTICS) == in_sqlite([*statements, "ANALYZE main"])


@pytest.mark.parametrize("scheme", ["rqlite", "sqlite+rqlite"])
def test_sqlalchemy(other: Connection, server: RunningServer, scheme: str) -> None:
    statements = ["PRAGMA analysis_limit = 100", GROW, "ANALYZE"]
    engine = create_engine(f"{server.url.replace('http', scheme)}/app")
    with engine.begin() as connection:
        for statement in statements:
            connection.exec_driver_sql(statement)
    engine.dispose()
    assert query(other, STATISTICS) == in_sqlite(statements)
