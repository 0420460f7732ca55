"""Write errors have the same class and effect as in SQLite. A failed transaction stays failed."""

import sqlite3
from contextlib import closing
from typing import Any
from unittest import mock

import pytest

import pyrqlite.sqlite3
from pyrqlite import (
    Connection,
    IntegrityError,
    NotSupportedError,
    OperationalError,
    SerializationError,
)
from pyrqlite._transaction.log.statement_log import StatementLog
from tests.support.clients import Connect, query
from tests.support.io_modes import asyncio_is_slow
from tests.support.plain_http import post
from tests.support.servers import RunningServer

io_mode = asyncio_is_slow
SCHEMA = [
    """CREATE TABLE seat (id INTEGER PRIMARY KEY, code UNIQUE ON CONFLICT FAIL, line, place,
        price DEFAULT 1 NOT NULL ON CONFLICT ROLLBACK CHECK (price < 99),
        UNIQUE (Line, place COLLATE NOCASE) ON CONFLICT ROLLBACK)""",
    "INSERT INTO seat VALUES (1, 'a', 1, 1, 5), (2, 'b', 1, 2, 5)",
    """CREATE TRIGGER priced BEFORE UPDATE ON seat BEGIN SELECT CASE new.price
        WHEN -1 THEN RAISE(ROLLBACK, 'no') WHEN -2 THEN RAISE(FAIL, 'too low')
        WHEN -3 THEN RAISE(ABORT, 'this price already exists')
        WHEN -4 THEN RAISE(ABORT, 'twice') WHEN -5 THEN RAISE(ROLLBACK, 'twice') END; END""",
    "CREATE TRIGGER kept BEFORE DELETE ON seat BEGIN SELECT RAISE(ABORT, 'no'); END",
    "CREATE TRIGGER late AFTER INSERT ON seat WHEN new.id = 9 BEGIN SELECT RAISE(FAIL, 'late'); END",
    "CREATE VIEW offer AS SELECT id FROM seat",
    """CREATE TRIGGER offered INSTEAD OF INSERT ON offer
        BEGIN INSERT OR ROLLBACK INTO seat (id) VALUES (new.id); END""",
]
WRITES = [
    "UPDATE seat SET price = -1",
    "UPDATE seat SET price = -2 WHERE id = 1",
    "UPDATE OR ROLLBACK seat SET price = -3",
    "UPDATE seat SET price = NULL",
    "UPDATE OR ABORT seat SET price = NULL",
    "UPDATE seat SET price = 100",
    "UPDATE OR ROLLBACK seat SET price = 100",
    "UPDATE seat SET place = 1",
    "UPDATE seat SET price = json('{')",
    "DELETE FROM seat",
    "INSERT INTO seat (id) VALUES (1)",
    "INSERT OR ROLLBACK INTO seat (id) VALUES ('text')",
    "INSERT INTO seat (code) VALUES ('a')",
    "INSERT INTO offer VALUES (1)",
]


@pytest.fixture
def seats(other: Connection) -> None:
    other.executescript(";".join(SCHEMA))


def effects_of(sql: str, connection: Any, before: list[str]) -> tuple[object, ...]:
    for statement in ("BEGIN", *before, "INSERT INTO plain VALUES (1, 1)"):
        connection.execute(statement)
    with pytest.raises(sqlite3.Error) as raised:
        connection.execute(sql)
    is_open = connection.in_transaction
    count = query(connection, "SELECT count(*) FROM plain")
    connection.rollback()
    return sql, raised.typename, str(raised.value), is_open, count


@pytest.mark.parametrize("own", [[], SCHEMA], ids=["stored schema", "own schema"])
def test_as_in_sqlite(own: list[str], other: Connection) -> None:
    if not own:
        other.executescript(";".join(SCHEMA))
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as model:
        model.execute("CREATE TABLE plain (x, y)")
        for sql in WRITES:
            assert effects_of(sql, other, own) == effects_of(sql, model, SCHEMA)


@pytest.mark.usefixtures("seats")
class TestTriggers:
    def test_integrity_error_on_every_write_path(self, other: Connection) -> None:
        with pytest.raises(IntegrityError) as raised:
            other.execute("DELETE FROM seat RETURNING id")
        assert raised.value.sqlite_errorname == "SQLITE_CONSTRAINT_TRIGGER"
        with pytest.raises(IntegrityError):
            other.executemany("UPDATE seat SET price = ?", [(1,), (-1,)])
        with pytest.raises(IntegrityError):
            other.executescript("DELETE FROM seat")
        with pytest.raises(IntegrityError), other.transaction(), other.pipeline():
            other.execute("DELETE FROM seat")
        assert not other.in_transaction

    def test_raise_fail_that_would_keep_rows_is_rejected(
        self, client: Connection, other: Connection
    ) -> None:
        for connection in (other, client):
            for rows in ("(7, 'c'), (8, 'a')", "(9, 'c')"):
                with pytest.raises(NotSupportedError, match="use ABORT"):
                    connection.execute(f"INSERT INTO seat (id, code) VALUES {rows}")
            assert query(connection, "SELECT count(*) FROM seat") == [(2,)]

    def test_raise_fail_in_a_nested_trigger_is_rejected(self, other: Connection) -> None:
        """SQLite would keep the sale, although the trigger that fails is a BEFORE trigger."""
        other.executescript("""
            CREATE TABLE sale (n);
            CREATE TABLE mail (n);
            CREATE TRIGGER notify AFTER INSERT ON sale BEGIN INSERT INTO mail VALUES (new.n); END;
            CREATE TRIGGER closed BEFORE INSERT ON mail BEGIN SELECT RAISE(FAIL, 'no mail'); END;
        """)

        with pytest.raises(NotSupportedError, match="use ABORT"):
            other.execute("INSERT INTO sale VALUES (1)")
        assert query(other, "SELECT * FROM sale") == []

    def test_ambiguous_raise_message_fails_the_transaction(self, client: Connection) -> None:
        with pytest.raises(IntegrityError):
            client.execute("UPDATE seat SET price = -4")
        with pytest.raises(IntegrityError):
            client.commit()

    def test_block_that_was_rolled_back_raises(self, other: Connection) -> None:
        with pytest.raises(IntegrityError), other.transaction(), pytest.raises(IntegrityError):
            other.execute("UPDATE seat SET price = -1")


def test_computed_message_of_a_new_trigger(connect: Connect) -> None:
    one = connect(autocommit=True)
    one.execute("INSERT INTO t (id) VALUES (1)")
    connect(autocommit=True, process=1).execute(  # uses a separate schema cache
        "CREATE TRIGGER g BEFORE INSERT ON u BEGIN SELECT RAISE(ROLLBACK, new.name || ' is out'); END"
    )
    with pytest.raises(IntegrityError, match="ann is out"):
        one.execute("INSERT INTO u (id, name) SELECT 1, 'ann'")


def test_constraints_of_virtual_tables(other: Connection) -> None:
    other.executescript(
        "CREATE VIRTUAL TABLE box USING rtree(id, a, b); CREATE VIRTUAL TABLE doc USING fts5(a)"
    )
    for rows in ("box VALUES (1, 2, 1)", "doc (rowid) VALUES (1), (1)"):
        with pytest.raises(IntegrityError):
            other.execute(f"INSERT INTO {rows}")


@pytest.mark.parametrize("first", ["SELECT 1", "BEGIN", "SAVEPOINT s"])
def test_refused_commit_fails_until_the_next_transaction(
    client: Connection, other: Connection, first: str
) -> None:
    client.execute("INSERT INTO plain VALUES (?, 0)", query(client, "SELECT count(*) FROM t")[0])
    other.execute("INSERT INTO t (id) VALUES (1)")
    for _ in range(2):
        with pytest.raises(SerializationError):
            client.commit()
    client.execute(first)
    client.execute("INSERT INTO plain VALUES (7, 0)")
    transaction = client._session.transaction
    assert transaction is not None
    assert transaction.log.writes[0].is_in_sandbox  # a conflict does not cause dry runs
    client.commit()
    assert query(other, "SELECT * FROM plain") == [(7, 0)]


def test_sqlite3_commit_keeps_failing_until_rollback(
    server: RunningServer, other: Connection, request: pytest.FixtureRequest
) -> None:
    request.getfixturevalue("client")
    other.admin.track("t")
    one = pyrqlite.sqlite3.connect(server.url, autocommit=False)
    request.addfinalizer(one.close)
    one.execute("INSERT INTO plain VALUES (?, 0)", query(one, "SELECT count(*) FROM t")[0])
    # Only a write from outside the driver gets past the transaction's lock.
    post(server.url, "/db/execute", ["INSERT INTO t (id) VALUES (1)"])
    for _ in range(2):
        with pytest.raises(SerializationError):
            one.commit()
    for sql in ("SELECT 1", "SAVEPOINT s"):
        with pytest.raises(OperationalError, match="has to be rolled back"):
            one.execute(sql)
    one.rollback()
    assert query(one, "SELECT * FROM plain") == []


def test_ctrl_c_leaves_no_write_that_is_seen_but_not_committed() -> None:
    with closing(pyrqlite.connect(":memory:")) as connection:
        connection.executescript("CREATE TABLE t (id TEXT PRIMARY KEY)")
        connection.execute("INSERT INTO t VALUES ('a')")
        with (
            mock.patch.object(StatementLog, "add_write", side_effect=KeyboardInterrupt),
            pytest.raises(KeyboardInterrupt),
        ):
            connection.execute("INSERT INTO t VALUES ('b')")
        with pytest.raises(OperationalError, match="interrupted"):
            connection.execute("SELECT * FROM t")


def test_missing_table_of_a_returning_is_validated(client: Connection, other: Connection) -> None:
    with pytest.raises(OperationalError, match="no such table"):
        client.execute("DELETE FROM later RETURNING n")
    assert client.in_transaction
    client.execute("INSERT INTO plain VALUES (1, 0)")
    other.execute("CREATE TABLE later (n)")
    with pytest.raises(SerializationError):
        client.commit()
