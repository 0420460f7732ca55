"""The commit validates errors and PRAGMA results like any other result."""

from __future__ import annotations

import json
from contextlib import suppress

import pytest

from pyrqlite import Connection, DatabaseError, SerializationError
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import sync_only
from tests.support.plain_http import PlainClient
from tests.support.servers import RunningServer
from tests.transactions.clients import counting, query

io_mode = sync_only  # these tests do not depend on the I/O mode

# Maps a statement to a write that changes its result.
CASES = {
    "PRAGMA user_version": "PRAGMA user_version = 7",
    "PRAGMA table_info(u)": "ALTER TABLE u ADD COLUMN more",
    "PRAGMA table_list": "CREATE TABLE new (x)",
    "PRAGMA index_list(u)": "CREATE INDEX u_n ON u (n)",
    "SELECT json(b) FROM t WHERE id = 1": "UPDATE t SET b = '{}' WHERE id = 1",
    "SELECT a FROM t WHERE id = 1 AND json(b)": "DELETE FROM t WHERE id = 1",
    "SELECT * FROM t WHERE json(b)": "DELETE FROM t WHERE id = 1",
    "SELECT * FROM new": "CREATE TABLE new (x)",
    "SELECT more FROM u": "ALTER TABLE u ADD COLUMN more",
    "INSERT INTO new VALUES (1)": "CREATE TABLE new (x)",
    "INSERT INTO k VALUES (1, 1)": "DELETE FROM t WHERE id = 1",
    "CREATE TABLE u (x)": "DROP TABLE u",
}


@pytest.fixture(autouse=True)
def filled(other: Connection) -> None:
    other.executescript("""
        PRAGMA user_version = 0;
        CREATE INDEX t_a ON t (a);
        CREATE TRIGGER g AFTER INSERT ON k BEGIN SELECT RAISE(ABORT, 'it already exists') FROM t; END;
        INSERT INTO t VALUES (1, 5, 'no JSON');
    """)


@pytest.mark.parametrize("before", ["", "CREATE TABLE own (x)"], ids=["first", "after DDL"])
@pytest.mark.parametrize("sql", CASES)
def test_only_a_changed_result_conflicts(
    sql: str, before: str, one: Connection, other: Connection, fake_clock: FakeClock
) -> None:
    def run_beside(change: str) -> None:
        one.execute(before)
        with suppress(DatabaseError):
            one.execute(sql)
        one.execute("INSERT INTO plain VALUES (?, 1)", (change,))
        other.execute(change)
        one.commit()

    fake_clock.be_fast()
    run_beside("REINDEX")  # counts as a write to every table
    other.execute("DROP TABLE IF EXISTS own")
    with pytest.raises(SerializationError):
        run_beside(CASES[sql])
    assert query(other, "SELECT x FROM plain") == [("REINDEX",)]


@pytest.mark.parametrize("has_written", [False, True])
def test_foreign_key_check_is_validated(
    one: Connection, other: Connection, has_written: bool
) -> None:
    other.executescript("PRAGMA foreign_keys = OFF; CREATE TABLE child (t REFERENCES t)")

    def check_beside(change: str) -> None:
        if has_written:
            one.execute("INSERT INTO u (n) VALUES (1)")
        assert query(one, "PRAGMA foreign_key_check") == []
        one.execute("INSERT INTO plain VALUES ('no orphans', 1)")
        other.execute(change)
        one.commit()

    check_beside("INSERT INTO child VALUES (NULL)")
    with pytest.raises(SerializationError, match="foreign_key_check"):
        check_beside("INSERT INTO child VALUES (99)")


@pytest.mark.usefixtures("fake_clock")
def test_foreign_key_check_of_one_table_ignores_others(one: Connection, other: Connection) -> None:
    other.executescript("CREATE TABLE child (t REFERENCES t); CREATE TABLE cousin (t REFERENCES t)")
    one.execute("PRAGMA foreign_key_check(child)")
    one.execute("INSERT INTO plain VALUES ('no orphans', 1)")
    other.execute("INSERT INTO cousin VALUES (NULL)")
    sent = counting(one)
    one.commit()
    assert sent.paths == ["/db/execute"]


@pytest.mark.parametrize("table", ["", "(child)"])
def test_foreign_key_check_covers_externally_added_key(
    one: Connection, other: Connection, server: RunningServer, table: str
) -> None:
    other.executescript("PRAGMA foreign_keys = OFF; CREATE TABLE child (n)")
    one.execute("INSERT INTO plain VALUES ('no orphans', 1)")  # the schema is cached now
    with PlainClient(server.url) as shell:
        ddl = ["ALTER TABLE child ADD COLUMN t REFERENCES t"]
        shell.send("POST", "/db/execute", json.dumps(ddl).encode())
    assert query(one, f"PRAGMA foreign_key_check{table}") == []
    other.execute("INSERT INTO child VALUES (0, 99)")
    with pytest.raises(SerializationError):
        one.commit()


@pytest.mark.parametrize(
    ("ddl", "change"),
    [
        ("CREATE TABLE own (x)", "INSERT INTO child VALUES (99)"),
        ("ALTER TABLE plain ADD COLUMN more", "DELETE FROM t WHERE id = 1"),
        ("CREATE TABLE late (id INTEGER PRIMARY KEY)", "INSERT INTO early VALUES (7)"),
        ("ALTER TABLE child RENAME TO renamed", "INSERT INTO child VALUES (99)"),
    ],
)
def test_foreign_key_check_after_ddl_is_validated(
    one: Connection, other: Connection, ddl: str, change: str
) -> None:
    other.executescript(
        """
        PRAGMA foreign_keys = OFF;
        CREATE TABLE child (t REFERENCES t);
        CREATE TABLE early (late REFERENCES late);
        INSERT INTO child VALUES (1);
        """
    )
    before = query(other, "SELECT sql FROM sqlite_schema WHERE name NOT GLOB '*_pyrqlite*'")
    one.execute(ddl)
    assert query(one, "PRAGMA foreign_key_check") == []
    other.execute(change)
    with pytest.raises(SerializationError, match="foreign_key_check"):
        one.commit()
    assert query(other, "SELECT sql FROM sqlite_schema WHERE name NOT GLOB '*_pyrqlite*'") == before


@pytest.mark.parametrize("change", ["INSERT INTO plain VALUES (1, 1)", "CREATE TABLE theirs (x)"])
def test_unchanged_foreign_key_check_after_ddl_commits(
    one: Connection, other: Connection, change: str
) -> None:
    one.execute("CREATE TABLE own (t REFERENCES t)")
    assert query(one, "PRAGMA foreign_key_check") == []
    other.execute(change)
    one.commit()
    assert query(other, "SELECT * FROM own") == []


def test_a_query_does_not_fail_for_a_value_that_the_transaction_has_replaced(
    one: Connection,
) -> None:
    one.execute("UPDATE t SET b = '{}' WHERE id = 1")
    assert query(one, "SELECT json(b) FROM t WHERE a = 5") == [("{}",)]


def test_error_in_first_of_many_rows_is_reproduced(one: Connection, other: Connection) -> None:
    with pytest.raises(DatabaseError, match="malformed JSON"):
        one.executemany("UPDATE t SET b = json(b) WHERE id = ?", [(1,), (2,)])
    one.execute("INSERT INTO plain VALUES (1, 1)")
    other.execute("INSERT INTO t VALUES (3, 3, '3')")
    one.commit()


def test_foreign_key_check_depends_on_newly_referenced_parent(
    one: Connection, other: Connection, server: RunningServer
) -> None:
    other.executescript(
        "PRAGMA foreign_keys = OFF; CREATE TABLE parent (id INTEGER PRIMARY KEY); "
        "CREATE TABLE child (n); INSERT INTO parent VALUES (1)"
    )
    one.execute("INSERT INTO plain VALUES ('no orphans', 1)")  # the schema is cached now
    with PlainClient(server.url) as shell:
        ddl = [
            "ALTER TABLE child ADD COLUMN p REFERENCES parent",
            "INSERT INTO child VALUES (0, 1)",
        ]
        shell.send("POST", "/db/execute", json.dumps(ddl).encode())
    assert query(one, "PRAGMA foreign_key_check(child)") == []
    other.execute("DELETE FROM parent")
    with pytest.raises(SerializationError):
        one.commit()


@pytest.mark.usefixtures("each_age")
def test_random_column_name_suffix_does_not_conflict(one: Connection, other: Connection) -> None:
    names = ", ".join(["n"] * 6)
    before = one.execute(f"SELECT * FROM (SELECT {names} FROM u WHERE n < 0)").description
    assert before
    assert before[-1][0] not in ("n", "n:5")
    one.execute("INSERT INTO plain VALUES ('same', 1)")
    other.execute("INSERT INTO u (n) VALUES (1)")
    one.commit()


def test_renamed_column_with_numeric_suffix_conflicts(one: Connection, other: Connection) -> None:
    other.execute('CREATE TABLE shift ("08:00")')
    one.execute("SELECT * FROM shift")
    one.execute("INSERT INTO plain VALUES ('early', 1)")
    other.execute('ALTER TABLE shift RENAME "08:00" TO "08:30"')
    with pytest.raises(SerializationError):
        one.commit()
