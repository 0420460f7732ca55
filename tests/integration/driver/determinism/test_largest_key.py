"""After the largest key, SQLite would choose random keys, which differ between nodes."""

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from tests.support.servers import RunningServer

LARGEST = 2**63 - 1
SCHEMA = """
CREATE TABLE "hero's" (id INTEGER PRIMARY KEY, name TEXT UNIQUE);
CREATE TABLE inbox (name TEXT);
CREATE TRIGGER enrol AFTER INSERT ON inbox BEGIN INSERT INTO "hero's" (name) VALUES (new.name); END;
"""
INSERT = '''INSERT INTO "hero's"'''
KEYS = """SELECT id FROM "hero's" ORDER BY id"""


@pytest.fixture(params=["autocommit", "transaction"])
def connection(
    server: RunningServer, request: pytest.FixtureRequest
) -> Iterator[pyrqlite.Connection]:
    with closing(pyrqlite.connect(server.url, autocommit=request.param == "autocommit")) as opened:
        opened.executescript(SCHEMA)
        write(opened, f"{INSERT} (name) VALUES ('first')")
        write(opened, f"{INSERT} VALUES (?, 'visitor')", LARGEST)
        yield opened


def write(connection: pyrqlite.Connection, sql: str, *values: Any) -> None:
    with connection:
        connection.execute(sql, values)


@pytest.mark.main
def test_generated_keys_are_refused(connection: pyrqlite.Connection) -> None:
    writes: list[tuple[str, list[Any]]] = [
        (f"{INSERT} (name) VALUES (?)", ["ann"]),
        (f"{INSERT} VALUES (?, ?)", [None, "ann"]),
        (f"{INSERT} VALUES (5, 'ann'), (NULL, 'bob')", []),
        (f"{INSERT} (name) VALUES ('ann') RETURNING id", []),
        (f"{INSERT} (name) VALUES ('ann') RETURNING *", []),
        (f"{INSERT} (name) VALUES ('ann') RETURNING upper(name)", []),
        (f"{INSERT} (name) VALUES ('ann') ON CONFLICT DO NOTHING", []),
        (f"{INSERT} (name) SELECT 'ann'", []),
        (f"{INSERT} SELECT NULL, 'ann'", []),
        (f"{INSERT} (rowid, name) VALUES (?, ?)", [None, "ann"]),
        (f"{INSERT} DEFAULT VALUES", []),
        ("INSERT INTO inbox VALUES ('ann')", []),
    ]
    for sql, values in writes:
        with pytest.raises(
            pyrqlite.NotSupportedError, match="hero_s is at or near the largest key"
        ):
            write(connection, sql, *values)

    with pytest.raises(pyrqlite.NotSupportedError, match="largest key"), connection:
        connection.executemany(f"{INSERT} (name) VALUES (?)", [[str(n)] for n in range(50)])
    with pytest.raises(pyrqlite.NotSupportedError, match="largest key"):
        connection.executescript(
            f"""CREATE TABLE IF NOT EXISTS "hero's" (id); {INSERT} (name) VALUES ('bob')"""
        )

    assert connection.execute(KEYS).fetchall() == [(1,), (LARGEST,)]


def test_key_that_a_trigger_copies(connection: pyrqlite.Connection) -> None:
    connection.executescript(f"""
        CREATE TABLE arrival (n, other);
        CREATE TRIGGER greet AFTER INSERT ON arrival BEGIN {INSERT} VALUES (new.n, NULL); END;
    """)
    write(connection, "INSERT INTO arrival VALUES (2, NULL), (? + 1, ?)", 2, None)

    for rest, values in (
        ("VALUES (?, 1)", [None]),
        ("VALUES (NULL, 1)", []),
        ("(other) VALUES (1)", []),
    ):
        with pytest.raises(pyrqlite.NotSupportedError, match="largest key"):
            write(connection, f"INSERT INTO arrival {rest}", *values)
    assert connection.execute(KEYS).fetchall() == [(1,), (2,), (3,), (LARGEST,)]


def test_explicit_keys_work(connection: pyrqlite.Connection) -> None:
    write(connection, f"{INSERT} VALUES (?, NULL)", "2")
    write(connection, f"{INSERT} VALUES (? + 1, NULL)", 2)
    write(connection, f"{INSERT} (rowid, name) VALUES (4, NULL)")
    write(connection, f"{INSERT} SELECT 5, NULL")

    assert connection.execute(KEYS).fetchall() == [(1,), (2,), (3,), (4,), (5,), (LARGEST,)]


def test_renumbering_the_row_cures_the_table(connection: pyrqlite.Connection) -> None:
    with pytest.raises(pyrqlite.NotSupportedError):
        write(connection, f"{INSERT} (name) VALUES ('ann')")

    write(connection, """UPDATE "hero's" SET id = 100 WHERE id = ?""", LARGEST)
    write(connection, f"{INSERT} (name) VALUES ('ann')")
    connection.executescript(f"{INSERT} (name) VALUES ('bob')")

    *keys, (last,) = connection.execute(KEYS).fetchall()
    assert keys == [(1,), (100,), (101,)]
    assert last < 2000  # reserved keys leave a gap


@pytest.mark.parametrize(
    "writes",
    [
        [f"{INSERT} VALUES (nullif(0, 0), 'ann')"],
        [f"{INSERT} SELECT max(rowid), 'ann' FROM inbox"],
        ["""REPLACE INTO "hero's" (name) VALUES ('visitor')"""],
        [f"{INSERT} (name) VALUES ('ann')", """DELETE FROM "hero's" WHERE name = 'visitor'"""],
        [f"{INSERT} (name) VALUES ('ann')", """ALTER TABLE "hero's" RENAME TO hero"""],
        ["DROP TRIGGER enrol", f"{INSERT} (name) VALUES ('ann')"],
        [
            "CREATE TABLE gate (name)",
            f"CREATE TRIGGER new AFTER INSERT ON gate BEGIN {INSERT} (name) VALUES (1); END",
            "INSERT INTO gate VALUES (1)",
        ],
    ],
)
@pytest.mark.parametrize("is_script", [False, True])
def test_key_that_only_the_server_sees(
    connection: pyrqlite.Connection, writes: list[str], is_script: bool
) -> None:
    def run() -> None:
        if is_script:
            connection.executescript(";".join(writes))
            return
        with connection.transaction():
            for sql in writes:
                connection.execute(sql)

    with pytest.raises(pyrqlite.NotSupportedError, match="largest key"):
        run()

    assert connection.execute(KEYS).fetchall() == [(1,), (LARGEST,)]


@pytest.mark.parametrize(
    "definition",
    [
        "TABLE t (a UNIQUE)",
        "TABLE t (a TEXT PRIMARY KEY)",
        "VIRTUAL TABLE t USING fts5(a)",
        "VIRTUAL TABLE t USING fts5(a, content='')",
        "VIRTUAL TABLE t USING fts4(a)",
    ],
)
def test_hidden_rowid(connection: pyrqlite.Connection, definition: str) -> None:
    write(connection, f"CREATE {definition}")
    write(connection, "INSERT INTO t (a) VALUES ('first')")
    write(connection, "INSERT INTO t (rowid, a) VALUES (?, 'last')", LARGEST)

    with pytest.raises(pyrqlite.NotSupportedError, match="table t is at or near the largest key"):
        write(connection, "INSERT INTO t (a) VALUES ('new')")

    write(connection, "INSERT INTO t (rowid, a) VALUES (2, 'new')")
    assert connection.execute("SELECT count(*) FROM t").fetchall() == [(3,)]


def test_batch_that_stores_and_replaces_the_largest_key(connection: pyrqlite.Connection) -> None:
    write(connection, "CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE)")

    with pytest.raises(pyrqlite.NotSupportedError, match="largest key"), connection:
        connection.executemany("REPLACE INTO t VALUES (?, 'same')", [(LARGEST,), (None,)])


def test_script_can_add_a_sentinel_and_drop_its_table(connection: pyrqlite.Connection) -> None:
    connection.executescript(f"""
        CREATE TABLE band (top INTEGER PRIMARY KEY);
        INSERT INTO band DEFAULT VALUES;
        INSERT INTO band VALUES ({LARGEST});
        CREATE TABLE rate (top INTEGER PRIMARY KEY);
        INSERT INTO rate SELECT * FROM band;
        DROP TABLE band;
    """)

    assert connection.execute("SELECT * FROM rate").fetchall() == [(1,), (LARGEST,)]


def test_queued_write_is_refused(connection: pyrqlite.Connection, server: RunningServer) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as queuing:
        with pytest.raises(pyrqlite.NotSupportedError, match="largest key"):
            queuing.execute(f"{INSERT} (name) VALUES ('ann')", queue=True)

        queuing.execute(f"{INSERT} VALUES (2, 'ann')", queue=True)
        queuing.execute("DELETE FROM inbox", queue=True, wait=True)

    assert connection.execute(KEYS).fetchall() == [(1,), (2,), (LARGEST,)]
