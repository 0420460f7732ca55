"""Round-trip edge-case values through every declared type and every read and write path."""

import math
from collections.abc import Sequence
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import pyrqlite
from pyrqlite import Connection
from tests.integration.driver.values.queries import Reference
from tests.integration.driver.values.values import DECLARED, POOLS, Value, sortable_row, value
from tests.support.properties import examples
from tests.support.sqlite_oracle import STORED_ANEW

EVERY: list[Value] = [sample for pool in POOLS for sample in pool]
NULLABLE = sorted({declared.replace(" NOT NULL DEFAULT 'd'", "") for declared in DECLARED})


def expected_rows(declared: str, values: Sequence[Value]) -> list[tuple[str, ...]]:
    """Return the rows that SQLite itself returns."""
    reference = Reference()
    reference.run(f"CREATE TABLE t (id INTEGER PRIMARY KEY, v {declared})")
    for sample in values:
        reference.run("INSERT INTO t(v) VALUES (?)", (sample,))
    return [sortable_row(row) for row in reference.run("SELECT v, typeof(v) FROM t ORDER BY id")]


def put(connection: Connection, way: str, values: Sequence[Value]) -> None:
    rows = [(sample,) for sample in values]
    cursor = connection.cursor()
    if way == "packed":
        cursor.executemany("INSERT INTO t(v) VALUES (?)", rows)
    elif way == "listed":
        cursor.executemany("INSERT INTO t(v) SELECT ?", rows)
    elif way == "multi-row":
        marks = ", ".join(["(?)"] * len(values))
        cursor.execute(f"INSERT INTO t(v) VALUES {marks}", list(values))
    elif way == "named":
        cursor.executemany("INSERT INTO t(v) VALUES (:v)", [{"v": sample} for sample in values])
    else:
        for row in rows:
            cursor.execute("INSERT INTO t(v) VALUES (?)", row)


def read_back(connection: Connection) -> list[list[tuple[str, ...]]]:
    """Read the rows with several queries. Each runs three times, as the driver adapts its form."""
    queries = [
        "SELECT v, typeof(v) FROM t ORDER BY id",
        "SELECT s.v, typeof(s.v) FROM (SELECT v, id FROM t) AS s ORDER BY id",
        "SELECT v AS \"v [x]\", typeof(v) 'kind' FROM t AS t2 ORDER BY t2.id",
    ]
    found = [
        [sortable_row(row) for row in connection.execute(sql)] for sql in queries for _ in range(3)
    ]
    for sql in ("SELECT v FROM t ORDER BY id", "SELECT * FROM t ORDER BY id"):
        kinds = [row[-1] for row in found[0]]
        for _ in range(3):
            rows = connection.execute(sql).fetchall()
            found.append(
                [(*sortable_row(row[-1:]), kind) for row, kind in zip(rows, kinds, strict=True)]
            )
    return found


@pytest.mark.parametrize("way", ["packed", "listed", "multi-row", "named"])
@pytest.mark.parametrize("declared", NULLABLE)
def test_every_value(connection: Connection, declared: str, way: str) -> None:
    connection.execute(f"CREATE TABLE t (id INTEGER PRIMARY KEY, v {declared})")
    put(connection, way, EVERY)
    wanted = expected_rows(declared, EVERY)
    for found in read_back(connection):
        assert found == wanted


@pytest.mark.parametrize("way", ["packed", "listed", "multi-row", "named", "single"])
@pytest.mark.parametrize("declared", ["", "INTEGER", "NUMERIC", "REAL", "DATE", "BOOLEAN"])
def test_values_whose_storage_class_depends_on_the_release(
    connection: Connection, declared: str, way: str
) -> None:
    """The expected storage class comes from the server's typeof()."""
    connection.execute(f"CREATE TABLE t (id INTEGER PRIMARY KEY, v {declared})")
    put(connection, way, STORED_ANEW)
    for found in read_back(connection):
        for sample, (found_value, kind) in zip(STORED_ANEW, found, strict=True):
            assert (
                found_value == {"'integer'": repr(int(sample)), "'real'": repr(sample + 0.0)}[kind]
            )


@pytest.mark.parametrize("declared", ["", "TEXT", "DATE", "BOOLEAN", "REAL"])
@pytest.mark.slow
def test_every_value_read_individually(connection: Connection, declared: str) -> None:
    """Single-row reads use the unpacked query forms."""
    connection.execute(f"CREATE TABLE t (id INTEGER PRIMARY KEY, v {declared})")
    put(connection, "single", EVERY)
    wanted = expected_rows(declared, EVERY)
    for key, row in enumerate(wanted, 1):
        for sql in ("SELECT v FROM t WHERE id = ?", "SELECT v, id FROM t WHERE ? = id"):
            for _ in range(2):
                assert sortable_row(connection.execute(sql, (key,)).fetchone()[:1]) == row[:1], (
                    EVERY[key - 1]
                )


@pytest.mark.parametrize(
    "declared", ["", "TEXT", "DATE", "TIMESTAMP", "BOOLEAN", "DOUBLE PRECISION", "BLOB"]
)
@pytest.mark.parametrize(
    "clause",
    ["RETURNING v", "RETURNING id, v AS w", "RETURNING *", "RETURNING v, typeof(v), v IS NULL"],
)
@pytest.mark.slow
def test_returning(connection: Connection, declared: str, clause: str) -> None:
    connection.execute(f"CREATE TABLE t (id INTEGER PRIMARY KEY, v {declared})")
    reference = Reference()
    reference.run(f"CREATE TABLE t (id INTEGER PRIMARY KEY, v {declared})")
    for sample in EVERY:
        sql = f"INSERT INTO t(v) VALUES (?) {clause}"
        wanted = [sortable_row(row) for row in reference.run(sql, (sample,))]
        cursor = connection.execute(sql, (sample,))
        assert [sortable_row(row) for row in cursor.fetchall()] == wanted, sample
        assert cursor.rowcount == 1
    wanted = sorted(sortable_row(row) for row in reference.run(f"DELETE FROM t {clause}"))
    assert (
        sorted(sortable_row(row) for row in connection.execute(f"DELETE FROM t {clause}")) == wanted
    )


EXPRESSIONS = [
    *(
        "?",
        "?, 1",
        "?, NULL, ?",
        "+?",
        "(?)",
        "CASE WHEN 1 THEN ? END",
        "typeof(?), ?",
        "? AS date",
    ),
    *("coalesce(NULL, ?)", "(SELECT ?)", "json_array(?)", "quote(?)", "CAST(? AS BLOB)", "hex(?)"),
]


@pytest.mark.parametrize("items", EXPRESSIONS)
@pytest.mark.slow
def test_every_parameter_of_a_query(connection: Connection, items: str) -> None:
    reference = Reference()
    sql = f"SELECT {items}"
    for sample in EVERY:
        values = [sample] * items.count("?")
        if "json_array" in items and isinstance(sample, bytes):
            continue  # SQLite interprets some blobs as JSONB
        wanted = [sortable_row(row) for row in reference.run(sql, values)]
        for _ in range(2):
            found = [sortable_row(row) for row in connection.execute(sql, values)]
            assert found == wanted, sample


def test_every_value_matches_itself_in_a_where_clause(connection: Connection) -> None:
    connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
    put(connection, "packed", EVERY)
    for key, sample in enumerate(EVERY, 1):
        sql = "SELECT id FROM t WHERE v IS ? AND typeof(v) = typeof(?) AND id = ?"
        assert connection.execute(sql, (sample, sample, key)).fetchall() == [(key,)], sample


def test_integers_that_are_too_large_are_refused(connection: Connection) -> None:
    connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
    for number in (2**63, -(2**63) - 1, 10**30):
        for sql in ("INSERT INTO t(v) VALUES (?)", "INSERT INTO t(v) SELECT ?"):
            with pytest.raises(OverflowError):
                connection.execute(sql, (number,))
            with pytest.raises(OverflowError):
                connection.executemany(sql, [(1,), (number,)])
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (0,)


def test_unsupported_values_are_rejected(connection: Connection) -> None:
    connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
    refused: list[tuple[Any, type[Exception]]] = [
        (math.nan, pyrqlite.DataError),
        ("\ud800", UnicodeEncodeError),
        (object(), pyrqlite.ProgrammingError),
        ([1], pyrqlite.ProgrammingError),
        (1j, pyrqlite.ProgrammingError),
    ]
    for sample, kind in refused:
        for sql in ("INSERT INTO t(v) VALUES (?)", "INSERT INTO t(v) SELECT ?"):
            with pytest.raises(kind):
                connection.execute(sql, (sample,))
            with pytest.raises(kind):
                connection.executemany(sql, [("fine",), (sample,), ("fine",)])
        with pytest.raises(kind):
            connection.execute("SELECT ?", (sample,))
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (0,)


@examples(40)
@given(
    random=st.randoms(),
    declared=st.sampled_from(NULLABLE),
    way=st.sampled_from(["packed", "listed", "multi-row", "named", "single"]),
)
def test_random_values(random: Random, declared: str, way: str, connection: Connection) -> None:
    values = [value(random) for _ in range(random.randint(1, 12))]
    connection.execute("DROP TABLE IF EXISTS t")
    connection.execute(f"CREATE TABLE t (id INTEGER PRIMARY KEY, v {declared})")
    put(connection, way, values)
    wanted = expected_rows(declared, values)
    for found in read_back(connection):
        assert found == wanted


@examples(4)
@given(st.lists(st.floats(allow_nan=False, allow_infinity=False), min_size=50, max_size=400))
def test_doubles_survive_to_the_last_bit(connection: Connection, numbers: list[float]) -> None:
    connection.execute("DROP TABLE IF EXISTS d")
    connection.execute("CREATE TABLE d (id INTEGER PRIMARY KEY, v REAL)")
    connection.executemany("INSERT INTO d(v) VALUES (?)", [(number,) for number in numbers])
    rows = connection.execute("SELECT v FROM d ORDER BY id").fetchall()
    assert [row[0] for row in rows] == numbers


@examples(4)
@given(st.lists(st.text(st.characters(codec="utf-8"), max_size=30), min_size=20, max_size=100))
def test_strings_round_trip(connection: Connection, texts: list[str]) -> None:
    connection.execute("DROP TABLE IF EXISTS d")
    connection.execute("CREATE TABLE d (id INTEGER PRIMARY KEY, v DATE)")
    connection.executemany("INSERT INTO d(v) VALUES (?)", [("t" + text,) for text in texts])
    rows = connection.execute("SELECT v FROM d ORDER BY id").fetchall()
    assert [row[0] for row in rows] == ["t" + text for text in texts]
    assert [connection.execute("SELECT ?", (text,)).fetchone()[0] for text in texts[:5]] == texts[
        :5
    ]
