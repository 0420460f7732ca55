"""DDL that finished before a transaction began never conflicts, even with a stale schema cache."""

import json
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import Connection, OperationalError
from pyrqlite._transport.sans_io import Request
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.plain_http import PlainClient
from tests.support.servers import RunningServer

io_mode = sync_only

TABLES = """
CREATE TABLE doc (id TEXT PRIMARY KEY, n INT CHECK (n < 9), body TEXT DEFAULT '{}');
CREATE TABLE item (id INTEGER PRIMARY KEY, n INT);
CREATE TABLE line (n);
INSERT INTO doc (id, n) VALUES ('a', 1);
INSERT INTO item VALUES (1, 1)
"""
CHANGES = {
    "column": "ALTER TABLE {0} ADD COLUMN c DEFAULT 7",
    "index": "CREATE INDEX i ON {0} (n)",
    "trigger": "CREATE TRIGGER g BEFORE INSERT ON {0} BEGIN UPDATE {0} SET n = n + 1; END",
    "anew": "DROP TABLE {0}; CREATE TABLE {0} (n, id UNIQUE, more)",
}
FIRST = [
    ("doc", "SELECT * FROM doc WHERE id = 'a'"),
    ("doc", "UPDATE doc SET n = 20 WHERE id = 'a'"),
    ("doc", "INSERT INTO doc (id, n) VALUES ('b', 1) RETURNING *"),
    ("item", "PRAGMA table_info(item)"),
    ("item", "INSERT INTO item (n) VALUES (1) RETURNING n"),
    ("line", "INSERT INTO line (n) VALUES (1) RETURNING *"),  # needs no rows from the server
]


@pytest.fixture
def oracle(other: Connection, client: Connection) -> Iterator[sqlite3.Connection]:
    other.executescript(TABLES)
    query(client, "SELECT * FROM doc")
    client.rollback()
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(TABLES)
        yield plain


def outcome(connection: Connection | sqlite3.Connection, sql: str) -> Any:
    try:
        cursor = connection.execute(sql)
        return cursor.fetchall() if cursor.description else None
    except (sqlite3.Error, pyrqlite.Error) as error:
        return str(error)


@pytest.mark.parametrize("begin", ["", "BEGIN; SAVEPOINT s"], ids=["implicit", "explicit"])
@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
@pytest.mark.parametrize(("table", "first"), FIRST)
def test_first_statement_uses_new_schema(
    server: RunningServer,
    client: Connection,
    oracle: sqlite3.Connection,
    table: str,
    first: str,
    change: str,
    begin: str,
) -> None:
    with PlainClient(server.url) as shell:
        shell.send("POST", "/db/execute", json.dumps([change.format(table)]).encode())
    oracle.executescript(change.format(table))
    for sql in (*begin.split(";"), first, f"UPDATE {table} SET n = n + 1"):
        assert outcome(client, sql) == outcome(oracle, sql), sql
    client.commit()
    everything = f"SELECT n FROM {table} ORDER BY n"
    assert query(client, everything) == oracle.execute(everything).fetchall()


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_pipeline_uses_new_schema(
    connect: Connect, client: Connection, oracle: sqlite3.Connection, change: str
) -> None:
    write = "INSERT INTO line (n) VALUES (1); INSERT INTO line (n) VALUES (5)"
    connect(process=1).executescript(change.format("line"))
    oracle.executescript(f"{change.format('line')}; {write}")
    with client.pipeline():
        for sql in write.split(";"):
            client.execute(sql)
    client.commit()
    everything = "SELECT * FROM line ORDER BY n"
    assert query(client, everything) == oracle.execute(everything).fetchall()


@pytest.mark.usefixtures("oracle")
@pytest.mark.parametrize(
    "options",
    [{"level": "none"}, {"isolation_level": "READ COMMITTED"}, {"isolation_level": "DEFERRED"}],
    ids=str,
)
def test_new_schema_is_used_after_migration_by_another_process(
    connect: Connect, options: dict[str, Any]
) -> None:
    worker = connect(**options)
    connect(process=1).executescript("ALTER TABLE doc ADD COLUMN c DEFAULT 7")
    assert query(worker, "SELECT * FROM doc") == [("a", 1, "{}", 7)]
    assert query(worker, "UPDATE doc SET n = 2 WHERE id = 'a' RETURNING c") == [(7,)]
    worker.commit()


@pytest.mark.usefixtures("oracle")
def test_a_table_may_change_until_the_transaction_reads_it(
    connect: Connect, client: Connection
) -> None:
    client.execute("UPDATE item SET n = 2 WHERE id = 1")
    connect(process=1).executescript("ALTER TABLE doc ADD COLUMN c DEFAULT 7")
    assert query(client, "SELECT * FROM doc") == [("a", 1, "{}", 7)]
    client.commit()


@pytest.mark.usefixtures("oracle")
def test_write_is_not_committed_if_schema_check_fails(
    client: Connection, other: Connection
) -> None:
    def fail(_: Request) -> None:
        recorder.before = lambda _: None
        raise OperationalError("no node answers")

    recorder = count_requests(client)
    recorder.before = fail
    with pytest.raises(OperationalError, match="no node answers"):
        client.execute("INSERT INTO line VALUES (1)")
    with pytest.raises(OperationalError, match="roll back"):
        client.commit()
    assert query(other, "SELECT * FROM line") == []
