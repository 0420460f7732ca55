"""`executemany(..., returning=True)` has one result set for each parameter set, as in psycopg."""

import asyncio
import math
import sqlite3
from contextlib import closing

import pytest

import pyrqlite
import pyrqlite.aio
import pyrqlite.sqlite3

SCHEMA = """
    CREATE TABLE star (id INTEGER PRIMARY KEY, name UNIQUE, size DEFAULT 1 CHECK (size > 0));
    CREATE TABLE planet (
        star REFERENCES star, number, note, PRIMARY KEY (star, number)
    ) WITHOUT ROWID;
    CREATE TABLE ticket (id DEFAULT (lower(hex(randomblob(16)))) PRIMARY KEY, name);
    CREATE TABLE note (id INTEGER PRIMARY KEY, body);
    CREATE TABLE audit (id INTEGER PRIMARY KEY, body, at);
    CREATE VIRTUAL TABLE search USING fts5(body);
    CREATE TRIGGER noted AFTER INSERT ON note BEGIN
        INSERT INTO search (rowid, body) VALUES (new.id, new.body);
        INSERT INTO audit (body, at) VALUES (new.body, datetime('now'));
    END;
    INSERT INTO star VALUES (1, 'Vega', 2), (2, 'Mira', 2), (3, 'Deneb', 3);
"""
INSERT = "INSERT INTO star (name) VALUES (?) RETURNING id, name"
BATCHES = {
    "values": (
        "INSERT INTO planet VALUES (1, ?, ?) RETURNING *, ? AS extra; -- comment",
        [(n, value, value) for n, value in enumerate([None, 0.1, math.inf, "x'00'", b"\0", "é"])],
    ),
    "one set": ("INSERT INTO star VALUES (?, ?, 1) RETURNING id", [(9, "Rigel")]),
    "skipped rows": (
        "INSERT INTO star (name) VALUES (:name) ON CONFLICT DO NOTHING RETURNING name",
        [{"name": name} for name in ("Vega", "Rigel", "Rigel", "Spica")],
    ),
    "upsert": (
        "INSERT INTO star (name) VALUES (?) ON CONFLICT DO UPDATE SET size = size + 1 RETURNING size",
        [("Vega",), ("Rigel",), ("Vega",), ("Rigel",)],
    ),
    "any number of rows": (
        "UPDATE star SET size = size + 1 WHERE size = ? RETURNING name, size",
        [(2,), (9,), (3,)],
    ),
    "delete": ("DELETE FROM star WHERE id >= ? RETURNING name", [(3,), (3,), (1,)]),
    "copy": (
        "INSERT INTO planet SELECT id, ?1, name FROM star WHERE size = ?1 RETURNING note",
        [(2,), (9,), (3,)],
    ),
    "triggers": (
        "INSERT OR IGNORE INTO note VALUES (?, ?) RETURNING body",
        [(1, "a"), (1, "b"), (2, "c")],
    ),
    "no parameters": ("UPDATE star SET size = size + 1 RETURNING size", [(), ()]),
    "no clause": ("UPDATE star SET size = 7 WHERE size = ? -- comment", [(2,), (9,), (3,)]),
}


@pytest.fixture(params=[True, False], ids=["autocommit", "transaction"])
def connection(request, target, io_mode):
    with closing(io_mode.connect(target, autocommit=request.param, foreign_keys=True)) as opened:
        opened.executescript(SCHEMA)
        yield opened
        opened.rollback()


@pytest.fixture(params=["sandbox", "dry run"])
def each_route(request):
    if request.param == "dry run":
        request.getfixturevalue("without_sandbox")


def result_of(cursor):
    rows = sorted(cursor.fetchall(), key=repr) if cursor.description else None
    return [column[0] for column in cursor.description or ()], rows, cursor.rowcount


def results_of(cursor):
    results = [result_of(cursor)]
    while cursor.nextset():
        results.append(result_of(cursor))
    return results


def rows_of(cursor):
    return [row for _, rows, _ in results_of(cursor) for row in rows]


@pytest.mark.main
@pytest.mark.usefixtures("each_route")
@pytest.mark.parametrize("name", BATCHES)
def test_results_match_separate_statements_in_sqlite(connection, name):
    sql, parameter_sets = BATCHES[name]
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(SCHEMA)
        expected = [result_of(plain.execute(sql, values)) for values in parameter_sets]

        cursor = connection.executemany(sql, iter(parameter_sets), returning=True)
        assert results_of(cursor) == expected
        connection.commit()

        for source in ("name, size FROM star", "* FROM planet", "* FROM search", "body FROM audit"):
            query = f"SELECT {source}"
            assert result_of(connection.execute(query))[1] == result_of(plain.execute(query))[1]


@pytest.mark.usefixtures("each_route")
@pytest.mark.parametrize("table", ["star", "ticket"])
@pytest.mark.parametrize("count", [3, 1100])
def test_returned_keys_are_the_stored_keys(connection, table, count):
    names = [(f"n{number:04}",) for number in range(count)]
    insert = f"INSERT INTO {table} (name) VALUES (?) RETURNING id, name"
    rows = rows_of(connection.executemany(insert, names, returning=True))
    connection.commit()

    stored = connection.execute(f"SELECT id, name FROM {table} WHERE name >= 'n' ORDER BY name")
    assert len(rows) == count
    assert rows == stored.fetchall()


@pytest.mark.usefixtures("each_route")
def test_commit_fails_if_the_returned_keys_would_change(target):
    with closing(pyrqlite.connect(target)) as slow, closing(pyrqlite.connect(target)) as rival:
        rival.executescript(SCHEMA)
        # The driver cannot reserve keys that an expression leaves to SQLite.
        insert = "INSERT INTO star (id, name) VALUES (nullif(1, 1), ?) RETURNING id"
        assert rows_of(slow.executemany(insert, [["a"], ["b"]], returning=True)) == [(4,), (5,)]

        rival.execute("INSERT INTO star VALUES (50, 'Rival', 1)")
        rival.commit()
        with pytest.raises(pyrqlite.SerializationError):
            slow.commit()


@pytest.mark.usefixtures("each_route")
@pytest.mark.parametrize("count", [2, 1500])
def test_failed_batch_leaves_nothing(connection, count):
    connection.execute("INSERT INTO planet VALUES (1, -1, 'earlier')")
    rows = [*((1, number) for number in range(count)), (99, 0)]
    with pytest.raises(pyrqlite.IntegrityError, match="FOREIGN KEY"):
        connection.executemany(
            "INSERT INTO planet VALUES (?, ?, 0) RETURNING number", rows, returning=True
        )
    connection.commit()
    assert connection.execute("SELECT note FROM planet").fetchall() == [("earlier",)]


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("INSERT INTO seen VALUES (?) RETURNING n", [[(2,)], [(3,)]]),
        ("INSERT INTO star (size) VALUES (twice(?)) RETURNING size", [[(4,)], [(6,)]]),
        ("UPDATE star SET size = twice(size) WHERE id = ? RETURNING size", [[(4,)], [(6,)]]),
        ("UPDATE star SET name = random() WHERE size = ? RETURNING id", [[(1,), (2,)], [(3,)]]),
        (
            "DELETE FROM star WHERE id IN (SELECT id FROM star WHERE id = ? FOR UPDATE) RETURNING id",
            [[(2,)], [(3,)]],
        ),
    ],
)
def test_writes_that_the_driver_splits(connection, sql, expected):
    connection.create_function("twice", 1, lambda number: 2 * number)
    connection.execute("CREATE TEMP TABLE seen (n)")
    cursor = connection.executemany(sql, [(2,), (3,)], returning=True)
    assert [rows for _, rows, _ in results_of(cursor)] == expected
    connection.commit()


def test_large_batch_needs_few_requests_and_no_dry_run(connection, calls):
    connection.executemany(INSERT, [(number,) for number in range(3000)], returning=True)
    assert not calls[-1].dry_runs
    assert len(calls[-1].requests) < 30


def test_moving_between_result_sets():
    with closing(pyrqlite.connect(":memory:", row_factory=pyrqlite.dict_row)) as connection:
        cursor = connection.executescript(SCHEMA)
        delete = "DELETE FROM star WHERE id = ? RETURNING name"
        cursor.executemany(delete, [(1,), (2,), (9,)], returning=True)
        assert cursor.nextset() is True
        assert [each.fetchall() for each in cursor.results()] == [[{"name": "Mira"}], []]
        assert cursor.nextset() is None

        cursor.executemany(delete, [(9,), (9,)], returning=True)
        assert [each.fetchone() for each in cursor.execute("SELECT 1 a").results()] == [{"a": 1}]
        assert cursor.nextset() is None

        cursor.executemany("DELETE FROM star WHERE id = ?", [(9,), (3,)], returning=True)
        assert [each.rowcount for each in cursor.results()] == [0, 1]
        assert list(cursor.executemany(delete, [], returning=True).results()) == []

        cursor.executemany(delete, [(9,), (9,)], returning=True).close()
        with pytest.raises(pyrqlite.ProgrammingError, match="closed"):
            cursor.nextset()
        connection.rollback()


def test_results_in_asyncio():
    async def main():
        async with pyrqlite.aio.connect(":memory:") as connection:
            await connection.executescript(SCHEMA)
            cursor = await connection.executemany(INSERT, [("a",), ("b",)], returning=True)
            return [(await each.fetchone())[1] async for each in cursor.results()]

    assert asyncio.run(main()) == ["a", "b"]


def test_fetch_without_the_option_names_it(connection):
    cursor = connection.executemany(INSERT, [("a",), ("b",)])
    assert cursor.rowcount == 2
    with pytest.raises(pyrqlite.ProgrammingError, match="needs returning=True"):
        cursor.fetchall()


def test_queued_batch_with_unused_returning_is_written():
    with closing(pyrqlite.connect(":memory:", autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        connection.executemany(INSERT, [("a",), ("b",)], queue=True)

        names = connection.execute("SELECT name FROM star WHERE id > 3").fetchall()
        assert names == [("a",), ("b",)]


def test_refusals_write_nothing():
    with closing(pyrqlite.connect(":memory:", autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        with pytest.raises(pyrqlite.NotSupportedError, match="no results"):
            connection.executemany(INSERT, [("a",)], returning=True, queue=True)
        with (
            connection.transaction(),
            connection.pipeline(),
            pytest.raises(pyrqlite.NotSupportedError, match="no results"),
        ):
            connection.executemany(INSERT, [("a",)], returning=True)
        with pytest.raises(pyrqlite.InvalidStatementError):
            connection.executemany("INSERT INTO star VALUE (?)", [("a",)], returning=True)
        assert connection.execute("SELECT count(*) FROM star").fetchone() == (3,)

    with (
        closing(pyrqlite.sqlite3.connect(":memory:")) as connection,
        pytest.raises(pyrqlite.NotSupportedError, match="sqlite3 interface"),
    ):
        connection.cursor().executemany(INSERT, [("a",)], returning=True)


def test_results_includes_a_query_without_a_row_count():
    with closing(pyrqlite.sqlite3.connect(":memory:")) as connection:
        cursor = connection.execute("SELECT 1")
        assert [(each.rowcount, each.fetchall()) for each in cursor.results()] == [(-1, [(1,)])]
