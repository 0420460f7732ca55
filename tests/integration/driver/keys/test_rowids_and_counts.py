"""Rowids and change counts match SQLite, or the driver raises an error."""

import sqlite3
from contextlib import closing, suppress
from typing import Any

import apsw
import pytest

import pyrqlite.sqlite3
from pyrqlite import (
    Connection,
    DatabaseError,
    IntegrityError,
    NotSupportedError,
    SerializationError,
)
from pyrqlite._transport.sans_io import Request, Response
from pyrqlite.node import Node
from tests.support.clients import Connect, query, write_by_queue
from tests.support.io_modes import SYNC, IOMode, asyncio_is_slow, replace_transport
from tests.support.meter import Counting, count_requests

io_mode = asyncio_is_slow

SCHEMA = """
    CREATE TABLE user (id INTEGER PRIMARY KEY, name UNIQUE, n CHECK (n < 9));
    CREATE TABLE doc (uuid TEXT PRIMARY KEY, body);
    CREATE TABLE pair (a, b, PRIMARY KEY (a, b)) WITHOUT ROWID;
    CREATE VIRTUAL TABLE words USING fts5(body);
    CREATE VIEW docs AS SELECT * FROM doc;
    CREATE TRIGGER add_doc INSTEAD OF INSERT ON docs BEGIN INSERT INTO doc VALUES (new.uuid, 1); END;
"""
UPSERT = "INSERT INTO user VALUES (?, ?, 0) ON CONFLICT (name) DO UPDATE SET n = 1"
ROWID, CHANGES, TOTAL = FUNCTIONS = ("last_insert_rowid", "changes", "total_changes")
# A write, its parameter sets, and the SQL functions that may raise an error afterwards.
WRITES: list[tuple[str, list[Any], tuple[str, ...]]] = [
    ("INSERT INTO user VALUES (40, 'ann', 0), (30, 'al', 0)", [()], ()),
    (UPSERT, [(50, "bob")], ()),
    ("INSERT INTO doc VALUES (?, 1)", [("a",)], ()),
    (UPSERT, [(51, "bob")], ()),
    ("INSERT OR IGNORE INTO doc VALUES (?, 1)", [("a",)], ()),
    ("INSERT INTO doc VALUES (?, 1)", [("b",), ("c",)], ()),
    ("INSERT INTO doc VALUES (?, 1)", [("b",)], ()),
    ("INSERT INTO doc VALUES ('d', 1) RETURNING uuid", [()], ()),
    ("INSERT INTO pair VALUES (1, 2)", [()], ()),
    ("UPDATE doc SET body = 2 WHERE uuid > ?", [("a",), ("c",)], (CHANGES,)),
    ("INSERT INTO user VALUES (60, 'cy', 0), (61, 'di', 9)", [()], (ROWID,)),
    (f"{UPSERT} RETURNING id", [(70, "ed")], (ROWID,)),
    (UPSERT, [(80, "fay"), (81, "ed")], ()),
    ("INSERT INTO docs VALUES ('e', 1)", [()], (TOTAL,)),
    ("INSERT INTO words VALUES ('apple')", [()], (TOTAL,)),
]


class Twice(Counting):
    """A transport that sends each request twice and drops the first response."""

    def send(self, node: Node, request: Request) -> Response:
        super().send(node, request)
        return super().send(node, request)


@pytest.fixture(autouse=True)
def tables(connect: Connect) -> None:
    connect(autocommit=True).executescript(SCHEMA)


@pytest.mark.parametrize("autocommit", [True, False])
def test_counter_functions_match_sqlite(
    autocommit: bool, connect: Connect, other: Connection
) -> None:
    sqlite, connection = apsw.Connection(":memory:"), connect(autocommit=autocommit)
    sqlite.execute(SCHEMA)
    start = {TOTAL: sqlite.total_changes()}
    for sql, rows, unknown in WRITES:
        other.execute("INSERT INTO plain VALUES (1, 2)")
        with suppress(apsw.ConstraintError):
            sqlite.executemany(sql, rows).fetchall()
        with suppress(DatabaseError):
            connection.executemany(sql, rows) if rows[1:] else connection.execute(sql, rows[0])
        for function in FUNCTIONS:
            expected = getattr(sqlite, function)() - start.get(function, 0)
            try:
                assert query(connection, f"SELECT {function}()") == [(expected,)], (sql, function)
            except NotSupportedError:
                assert function in unknown, sql
    connection.commit()


def test_script_sees_its_own_writes(connect: Connect, other: Connection) -> None:
    other.execute("INSERT INTO user VALUES (40, 'ann', 0)")
    connect(autocommit=True).execute("INSERT INTO doc VALUES ('a', 1), ('b', 2)")
    other.executescript("""
        INSERT INTO pair VALUES (last_insert_rowid(), changes());
        INSERT INTO user VALUES (50, 'bob', 0);
        UPDATE user SET n = 1;
        INSERT INTO pair VALUES (last_insert_rowid(), changes());
    """)
    assert query(other, "SELECT * FROM pair") == [(40, 1), (50, 2)]
    other.executescript("INSERT INTO doc VALUES ('c', 3); DELETE FROM pair")
    assert query(other, "SELECT last_insert_rowid(), changes(), total_changes()") == [(3, 2, 9)]


def test_counts_are_unknown_after_queued_write(other: Connection) -> None:
    cursor = write_by_queue(other, "INSERT INTO doc VALUES ('a', 1)")
    with pytest.raises(NotSupportedError, match="not known"):
        _ = cursor.lastrowid
    for function in FUNCTIONS:
        for run in (other.execute, other.executescript):
            with pytest.raises(NotSupportedError, match="not known"):
                run(f"INSERT INTO pair VALUES ({function}(), 1)")
    assert query(other, "SELECT * FROM pair") == []


@pytest.mark.parametrize(
    ("method", "sql", "expected"),
    [
        ("execute", "INSERT INTO user VALUES (5, 'bob', 0) ON CONFLICT DO UPDATE SET n = 1", 5),
        ("execute", "INSERT INTO user VALUES (5, 'ann', 0) ON CONFLICT DO UPDATE SET n = 1", 40),
        ("execute", "INSERT INTO doc VALUES ('a', 1), ('b', 1)", None),
        ("executescript", "INSERT INTO doc VALUES ('a', 1)", None),
    ],
)
def test_rowid_of_a_write_that_arrives_twice(
    method: str, sql: str, expected: int | None, connect: Connect
) -> None:
    connection = connect(autocommit=True, exactly_once=True)
    connection.execute("INSERT INTO user VALUES (40, 'ann', 0)")
    replace_transport(connection, Twice)
    getattr(connection, method)(sql)
    if expected is None:
        with pytest.raises(NotSupportedError, match="not known"):
            connection.execute("SELECT last_insert_rowid()")
    else:
        assert query(connection, "SELECT last_insert_rowid()") == [(expected,)]


def test_lastrowid_in_table_created_by_same_transaction(client: Connection) -> None:
    with client.transaction():
        client.execute("CREATE TABLE fresh (id INTEGER PRIMARY KEY, a)")
        assert client.execute("INSERT INTO fresh (a) VALUES (1)").lastrowid == 1


def test_value_that_changes_with_each_row_is_refused(other: Connection) -> None:
    with pytest.raises(NotSupportedError, match="from row to row"):
        other.executemany("INSERT INTO doc VALUES (?, last_insert_rowid())", [("a",), ("b",)])
    with pytest.raises(NotSupportedError, match="from row to row"):
        other.execute("INSERT INTO doc SELECT name, last_insert_rowid() FROM user")


def test_lastrowid_needs_no_request_after_commit(client: Connection, other: Connection) -> None:
    other.execute(UPSERT, (7, "ann"))
    cursors = [
        client.execute(UPSERT, (8, "ann")),
        client.execute("INSERT INTO doc VALUES ('a', 1)"),
        client.execute(UPSERT, (9, "bob")),
        client.execute("INSERT INTO doc VALUES ('c', 1) RETURNING uuid"),
    ]
    other.execute("INSERT INTO doc VALUES ('b', 1)")
    client.commit()
    transport = count_requests(client)
    assert [cursor.lastrowid for cursor in cursors] == [None, 2, 9, 3]
    assert transport.paths == []


@pytest.mark.parametrize("sql", ["INSERT INTO doc VALUES (?, 1)", "INSERT INTO words VALUES (?)"])
def test_observed_rowid_is_validated(
    sql: str, client: Connection, other: Connection, io_mode: IOMode
) -> None:
    cursor = client.execute(sql, ("a",))
    if io_mode is not SYNC:
        with pytest.raises(NotSupportedError, match="not known yet"):
            _ = cursor.lastrowid
        client.execute("SELECT last_insert_rowid()")
    assert cursor.lastrowid == 1
    other.execute(sql, ("b",))
    with pytest.raises(SerializationError):
        client.commit()


def test_counts_after_discarded_returning_rows(other: Connection) -> None:
    other.execute("INSERT INTO user VALUES (40, 'ann', 0)")
    other.executescript("INSERT INTO user VALUES (50, 'bob', 0), (60, 'cy', 0) RETURNING id")
    assert query(other, "SELECT last_insert_rowid(), changes(), total_changes()") == [(60, 2, 3)]
    with other.transaction(), other.pipeline():
        other.execute("INSERT INTO doc VALUES (?, 1) RETURNING uuid, ?", ("a", 2))
    assert query(other, "SELECT last_insert_rowid()") == [(1,)]


def test_changes_is_unknown_after_or_fail(other: Connection) -> None:
    other.execute("INSERT INTO doc VALUES ('a', 1), ('b', 1)")
    with pytest.raises(NotSupportedError, match="FAIL"):
        other.execute("INSERT OR FAIL INTO doc VALUES ('c', 1), ('a', 1)")
    with pytest.raises(NotSupportedError, match="not known"):
        other.execute("SELECT changes()")


def test_dropping_unreferenced_table_keeps_counts(other: Connection) -> None:
    other.execute("INSERT INTO pair VALUES (1, 2)")
    other.execute("DROP TABLE IF EXISTS missing")
    other.executescript("DROP TABLE pair; DROP TABLE user")
    assert query(other, "SELECT total_changes()") == [(1,)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("clause", "pragma"), [("DEFERRABLE INITIALLY DEFERRED", "OFF"), ("", "ON")]
)
def test_dropping_deferred_orphans_gives_no_wrong_count(
    fk_server: str, clause: str, pragma: str
) -> None:
    """SQLite deletes the rows of such a table before it drops the table, and counts them."""

    def total_after_drop(connection: Any) -> int:
        connection.executescript(f"""
            PRAGMA foreign_keys = ON;
            CREATE TABLE post (id INTEGER PRIMARY KEY);
            CREATE TABLE vote (post REFERENCES post {clause})""")
        connection.execute("BEGIN")
        connection.execute(f"PRAGMA defer_foreign_keys = {pragma}")
        connection.execute("INSERT INTO vote VALUES (1), (2)")
        connection.execute("DROP TABLE vote")
        connection.commit()
        return int(connection.total_changes)

    with closing(sqlite3.connect(":memory:")) as oracle:
        assert total_after_drop(oracle) == 4
    with (
        closing(pyrqlite.sqlite3.connect(fk_server)) as ours,
        pytest.raises(NotSupportedError, match="not known"),
    ):
        total_after_drop(ours)


def test_rowids_of_a_series_take_one_dry_run(client: Connection) -> None:
    client.execute("INSERT INTO doc VALUES ('a', 1)")
    client.execute("SELECT last_insert_rowid()")
    cursors = [
        client.execute("INSERT OR IGNORE INTO doc VALUES ('b', 1), ('a', 1), ('c', 1)"),
        client.execute("INSERT INTO pair VALUES (1, 2)"),
        client.execute("REPLACE INTO doc VALUES ('c', 2)"),
    ]
    transport = count_requests(client)
    assert [cursor.lastrowid for cursor in cursors] == [3, None, 4]
    assert transport.paths == []
    assert query(client, "SELECT rowid FROM doc WHERE uuid = 'c'") == [(4,)]
    client.execute("DELETE FROM doc WHERE uuid = 'c'")
    client.execute("INSERT INTO doc VALUES ('d', 1)")
    assert query(client, "SELECT last_insert_rowid()") == [(3,)]
    client.commit()


@pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning")
def test_lastrowid_of_explicit_rowids_is_not_counted_up(client: Connection) -> None:
    for rowid in (10, 20, 5):
        cursor = client.execute("INSERT INTO plain (rowid, x) VALUES (?, 0)", [rowid])
        assert query(client, "SELECT last_insert_rowid()") == [(rowid,)]
        assert cursor.lastrowid == rowid

    client.commit()
    assert query(client, "SELECT rowid FROM plain ORDER BY rowid") == [(5,), (10,), (20,)]


@pytest.mark.usefixtures("without_sandbox")
def test_last_rowid_of_copied_keys_is_not_counted_up(client: Connection) -> None:
    for first, last in (10, 20), (50, 70):
        client.execute(f"INSERT INTO t SELECT column1, 0, 'x' FROM (VALUES ({first}), ({last}))")
        assert query(client, "SELECT last_insert_rowid()") == [(last,)]

    client.commit()


@pytest.mark.usefixtures("without_sandbox")
def test_lastrowid_of_updating_upsert_matches_sqlite_after_commit(client: Connection) -> None:
    client.execute("INSERT INTO user VALUES (7, 'ann', 0)")
    cursor = client.execute(UPSERT, (8, "ann"))
    client.commit()
    assert cursor.lastrowid == 7
    assert query(client, "SELECT last_insert_rowid()") == [(7,)]


@pytest.mark.parametrize(
    ("row", "code"),
    [
        ("user VALUES (1, NULL, 0)", apsw.SQLITE_CONSTRAINT_PRIMARYKEY),
        ("pair VALUES (1, 2)", apsw.SQLITE_CONSTRAINT_PRIMARYKEY),
        ("user VALUES (NULL, 'ann', 0)", apsw.SQLITE_CONSTRAINT_UNIQUE),
    ],
)
def test_error_code_of_duplicate_key(row: str, code: int, client: Connection) -> None:
    client.execute(f"INSERT INTO {row}")
    with pytest.raises(IntegrityError) as caught:
        client.execute(f"INSERT INTO {row}")
    assert caught.value.sqlite_errorcode == code
    client.rollback()


@pytest.mark.parametrize("is_raced", [False, True])
def test_total_changes_counts_triggers_as_in_sqlite3(
    is_raced: bool, connect: Connect, other: Connection
) -> None:
    other.execute("CREATE TRIGGER touch AFTER INSERT ON doc BEGIN UPDATE user SET n = 1; END")
    other.execute("INSERT INTO user VALUES (1, 'ann', 0), (2, 'bob', 0)")
    connection = connect(isolation_level="DEFERRED")
    connection.execute("INSERT INTO doc VALUES ('a', 1)")
    assert query(connection, "SELECT last_insert_rowid(), total_changes()") == [(1, 3)]
    if is_raced:  # a queued write ignores the lock
        write_by_queue(other, "INSERT INTO user VALUES (3, 'cy', 0)")
        with pytest.raises(SerializationError):
            connection.commit()
        connection.rollback()
    else:
        write_by_queue(other, "UPDATE user SET n = 2")
        connection.commit()


def test_total_changes_is_unknown_after_a_dry_run_with_triggers(connect: Connect) -> None:
    connection = connect(isolation_level="DEFERRED")
    connection.execute("INSERT INTO docs VALUES ('b', 1)")  # a view
    with pytest.raises(NotSupportedError, match="total_changes"):
        query(connection, "SELECT total_changes()")


def test_script_applies_what_follows_its_rollback(client: Connection, other: Connection) -> None:
    client.executescript(
        "BEGIN; INSERT INTO pair VALUES (1, 1); ROLLBACK; INSERT INTO pair VALUES (2, 2)"
    )
    assert query(other, "SELECT * FROM pair") == [(2, 2)]


def test_second_begin_of_a_script_commits_nothing(other: Connection) -> None:
    with pytest.raises(DatabaseError, match="within a transaction"):
        other.executescript("BEGIN; INSERT INTO pair VALUES (1, 1); BEGIN")
    assert query(other, "SELECT * FROM pair") == []


def test_lastrowid_is_not_counted_up_after_table_is_replaced(
    client: Connection, other: Connection
) -> None:
    other.execute("CREATE TABLE spare (x, y)")
    other.execute("INSERT INTO spare VALUES (1, 0), (2, 0), (3, 0)")
    client.execute("INSERT INTO plain VALUES ('first', 0)")
    assert query(client, "SELECT last_insert_rowid()") == [(1,)]

    client.execute("DROP TABLE plain")
    client.execute("ALTER TABLE spare RENAME TO plain")
    cursor = client.execute("INSERT INTO plain VALUES ('second', 0)")
    client.commit()

    assert query(client, "SELECT rowid FROM plain WHERE x = 'second'") == [(4,)]
    assert cursor.lastrowid == 4


@pytest.mark.usefixtures("without_sandbox")
def test_transaction_whose_upsert_only_updates_keeps_last_rowid(client: Connection) -> None:
    with client.transaction():
        client.execute("INSERT INTO user VALUES (7, 'ann', 0)")

    with client.transaction():
        client.execute(UPSERT, (8, "ann"))

    assert query(client, "SELECT last_insert_rowid()") == [(7,)]


@pytest.mark.parametrize("io_mode", [SYNC], ids=["sync"])  # asyncio cannot fetch `lastrowid`
def test_lastrowid_after_a_trigger_deletes_the_last_row(client: Connection) -> None:
    def insert_names(connection: Any) -> tuple[list[int], list[Any]]:
        connection.executescript("""
            CREATE TABLE recent (name TEXT);
            CREATE TRIGGER once BEFORE INSERT ON recent
                BEGIN DELETE FROM recent WHERE name = new.name; END;
        """)
        insert = "INSERT INTO recent VALUES (?)"
        rowids = [connection.execute(insert, [name]).lastrowid for name in "abbc"]
        connection.commit()
        return rowids, query(connection, "SELECT rowid, name FROM recent")

    with closing(sqlite3.connect(":memory:")) as plain:
        assert insert_names(client) == insert_names(plain)


def test_rowid_is_unknown_after_an_undone_insert_and_an_updating_upsert(client: Connection) -> None:
    """SQLite reports 9. The commit omits the undone INSERT, so the server reports 5."""
    client.executescript("""
        CREATE TABLE hits (page TEXT PRIMARY KEY, n);
        INSERT INTO hits VALUES ('a', 1);
    """)

    client.execute("INSERT INTO t (id) VALUES (5)")
    client.execute("SAVEPOINT s")
    client.execute("INSERT INTO t (id) VALUES (9)")
    client.execute("ROLLBACK TO s")
    with client.pipeline():
        client.execute("INSERT INTO hits VALUES ('a', 1) ON CONFLICT DO UPDATE SET n = 2")
    client.commit()

    with pytest.raises(NotSupportedError, match="last_insert_rowid"):
        client.execute("SELECT last_insert_rowid()")
