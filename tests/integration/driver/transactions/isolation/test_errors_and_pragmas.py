"""The commit validates errors and PRAGMA results like any other result."""

import json
from contextlib import suppress

import pytest

from pyrqlite import Connection, DatabaseError, SerializationError
from tests.support.clients import query
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.plain_http import PlainClient
from tests.support.servers import RunningServer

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
def filled_database(other: Connection) -> None:
    other.executescript("""
        PRAGMA user_version = 0;
        CREATE INDEX t_a ON t (a);
        CREATE TRIGGER g AFTER INSERT ON k BEGIN SELECT RAISE(ABORT, 'it already exists') FROM t; END;
        INSERT INTO t VALUES (1, 5, 'no JSON');
    """)


@pytest.mark.parametrize("before", ["", "CREATE TABLE own (x)"], ids=["first", "after DDL"])
@pytest.mark.parametrize("sql", CASES)
def test_only_a_changed_result_conflicts(
    sql: str, before: str, client: Connection, other: Connection, fake_clock: FakeClock
) -> None:
    def run_beside(change: str) -> None:
        client.execute(before)
        with suppress(DatabaseError):
            client.execute(sql)
        client.execute("INSERT INTO plain VALUES (?, 1)", (change,))
        other.execute(change)
        client.commit()

    fake_clock.be_fast()
    run_beside("REINDEX")  # counts as a write to every table
    other.execute("DROP TABLE IF EXISTS own")
    with pytest.raises(SerializationError):
        run_beside(CASES[sql])
    assert query(other, "SELECT x FROM plain") == [("REINDEX",)]


@pytest.mark.parametrize("has_written", [False, True])
def test_foreign_key_check_is_validated(
    client: Connection, other: Connection, has_written: bool
) -> None:
    other.executescript("PRAGMA foreign_keys = OFF; CREATE TABLE child (t REFERENCES t)")

    def check_beside(change: str) -> None:
        if has_written:
            client.execute("INSERT INTO u (n) VALUES (1)")
        assert query(client, "PRAGMA foreign_key_check") == []
        client.execute("INSERT INTO plain VALUES ('no orphans', 1)")
        other.execute(change)
        client.commit()

    check_beside("INSERT INTO child VALUES (NULL)")
    with pytest.raises(SerializationError, match="foreign_key_check"):
        check_beside("INSERT INTO child VALUES (99)")


@pytest.mark.usefixtures("fake_clock")
def test_foreign_key_check_of_one_table_ignores_others(
    client: Connection, other: Connection
) -> None:
    other.executescript("CREATE TABLE child (t REFERENCES t); CREATE TABLE cousin (t REFERENCES t)")
    client.execute("PRAGMA foreign_key_check(child)")
    client.execute("INSERT INTO plain VALUES ('no orphans', 1)")
    other.execute("INSERT INTO cousin VALUES (NULL)")
    sent = count_requests(client)
    client.commit()
    assert sent.paths == ["/db/execute"]


@pytest.mark.parametrize("table", ["", "(child)"])
def test_foreign_key_check_covers_externally_added_key(
    client: Connection, other: Connection, server: RunningServer, table: str
) -> None:
    other.executescript("PRAGMA foreign_keys = OFF; CREATE TABLE child (n)")
    client.execute("INSERT INTO plain VALUES ('no orphans', 1)")  # the schema is cached now
    with PlainClient(server.url) as shell:
        ddl = ["ALTER TABLE child ADD COLUMN t REFERENCES t"]
        shell.send("POST", "/db/execute", json.dumps(ddl).encode())
    assert query(client, f"PRAGMA foreign_key_check{table}") == []
    other.execute("INSERT INTO child VALUES (0, 99)")
    with pytest.raises(SerializationError):
        client.commit()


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
    client: Connection, other: Connection, ddl: str, change: str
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
    client.execute(ddl)
    assert query(client, "PRAGMA foreign_key_check") == []
    other.execute(change)
    with pytest.raises(SerializationError, match="foreign_key_check"):
        client.commit()
    assert query(other, "SELECT sql FROM sqlite_schema WHERE name NOT GLOB '*_pyrqlite*'") == before


@pytest.mark.parametrize("change", ["INSERT INTO plain VALUES (1, 1)", "CREATE TABLE theirs (x)"])
def test_unchanged_foreign_key_check_after_ddl_commits(
    client: Connection, other: Connection, change: str
) -> None:
    client.execute("CREATE TABLE own (t REFERENCES t)")
    assert query(client, "PRAGMA foreign_key_check") == []
    other.execute(change)
    client.commit()
    assert query(other, "SELECT * FROM own") == []


def test_a_query_does_not_fail_for_a_value_that_the_transaction_has_replaced(
    client: Connection,
) -> None:
    client.execute("UPDATE t SET b = '{}' WHERE id = 1")
    assert query(client, "SELECT json(b) FROM t WHERE a = 5") == [("{}",)]


def test_error_in_first_of_many_rows_is_reproduced(client: Connection, other: Connection) -> None:
    with pytest.raises(DatabaseError, match="malformed JSON"):
        client.executemany("UPDATE t SET b = json(b) WHERE id = ?", [(1,), (2,)])
    client.execute("INSERT INTO plain VALUES (1, 1)")
    other.execute("INSERT INTO t VALUES (3, 3, '3')")
    client.commit()


def test_foreign_key_check_depends_on_newly_referenced_parent(
    client: Connection, other: Connection, server: RunningServer
) -> None:
    other.executescript(
        "PRAGMA foreign_keys = OFF; CREATE TABLE parent (id INTEGER PRIMARY KEY); "
        "CREATE TABLE child (n); INSERT INTO parent VALUES (1)"
    )
    client.execute("INSERT INTO plain VALUES ('no orphans', 1)")  # the schema is cached now
    with PlainClient(server.url) as shell:
        ddl = [
            "ALTER TABLE child ADD COLUMN p REFERENCES parent",
            "INSERT INTO child VALUES (0, 1)",
        ]
        shell.send("POST", "/db/execute", json.dumps(ddl).encode())
    assert query(client, "PRAGMA foreign_key_check(child)") == []
    other.execute("DELETE FROM parent")
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.usefixtures("each_age")
def test_random_column_name_suffix_does_not_conflict(client: Connection, other: Connection) -> None:
    names = ", ".join(["n"] * 6)
    before = client.execute(f"SELECT * FROM (SELECT {names} FROM u WHERE n < 0)").description
    assert before
    assert before[-1][0] not in ("n", "n:5")
    client.execute("INSERT INTO plain VALUES ('same', 1)")
    other.execute("INSERT INTO u (n) VALUES (1)")
    client.commit()


def test_renamed_column_with_numeric_suffix_conflicts(
    client: Connection, other: Connection
) -> None:
    other.execute('CREATE TABLE shift ("08:00")')
    client.execute("SELECT * FROM shift")
    client.execute("INSERT INTO plain VALUES ('early', 1)")
    other.execute('ALTER TABLE shift RENAME "08:00" TO "08:30"')
    with pytest.raises(SerializationError):
        client.commit()
