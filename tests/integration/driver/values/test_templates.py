"""Names and lists in template strings, tested against a server."""

import json
import math
import sqlite3
import uuid
from contextlib import closing

import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite import sql

COLUMNS = "i INTEGER, r REAL, x TEXT, n NUMERIC, b BLOB, k TEXT COLLATE NOCASE"
VALUES = [
    *(1, 1.0, "1", "1.0", 0.1, "0.1", 1e300, 5e-324, math.inf, -math.inf),
    *(2**53, 2**53 + 1, float(2**53), 2**63 - 1, -(2**63)),
    *("a", "A", "a\0b", "a\0c", "é😀", "", "x'61'", '["61"]', "?", b"a", b""),
]


@pytest.fixture(params=[True, False], ids=["autocommit", "transaction"])
def connection(request, target, io_mode):
    with closing(io_mode.connect(target, autocommit=request.param)) as opened:
        yield opened
        opened.rollback()


@pytest.fixture(params=["placeholders", "json"])
def list_form(request, monkeypatch):
    """Run the test a second time, with even short lists sent as long lists are."""
    if request.param == "json":
        monkeypatch.setattr("pyrqlite._sql.template._MAX_LISTED", -1)


@pytest.mark.parametrize(
    ("verb", "end"), [(t"SELECT *", t""), (t"DELETE", t""), (t"DELETE", t" RETURNING *")]
)
def test_unknown_identifier_is_not_a_string_literal(connection, verb, end):
    """Otherwise a user who controls the column and the value could match all rows."""
    connection.execute(t"CREATE TABLE t ({'a b':i})")
    connection.execute("INSERT INTO t VALUES (1), (2)")
    connection.commit()
    with pytest.raises(pyrqlite.ProgrammingError, match="no such column"):
        connection.execute(t"{verb:q} FROM t WHERE {'x':i} = {'x'}{end:q}")
    assert connection.execute(t"{verb:q} FROM t WHERE {'a b':i} = 1{end:q}").rowcount == 1


@pytest.mark.parametrize(
    "name", ["a'b\"c`d]", "?", "?2 :x @y", "{x} {0}", "a; COMMIT; --", "random() /*", "é\n.quit"]
)
def test_any_name_works_in_each_method(connection, name):
    names = ["id", name]
    columns = sql.SQL(", ").join(map(sql.Identifier, names))
    marks = sql.SQL(", ").join(t"?" for _ in names)
    connection.executescript(
        t"CREATE TABLE {name:i} ({columns:q}); INSERT INTO {name:i} ({columns:q}) VALUES (0, 0)"
    )

    insert = t"INSERT INTO {name:i} ({columns:q}) VALUES ({marks:q})"
    connection.executemany(insert, [(1, name), (2, name)])
    cursor = connection.executemany(
        insert + t" RETURNING {name:i}", [(3, name), (4, name)], returning=True
    )
    assert (cursor.column_names, cursor.fetchall()) == ((name,), [(name,)])
    connection.commit()

    column = sql.Identifier(name, name)
    filters = sql.SQL(" AND ").join([t"{column:i} = {name}", t"id IN {range(2, 40)}"])
    cursor = connection.execute(t"SELECT {columns:q} FROM {name:i} WHERE {filters:q} ORDER BY 1")
    assert cursor.column_names == ("id", name)
    assert cursor.fetchall() == [(2, name), (3, name), (4, name)]


@pytest.mark.usefixtures("list_form")
@pytest.mark.parametrize("column", ["i", "r", "x", "n", "b", "k"])
def test_list_compares_as_in_sqlite(connection, column):
    with closing(sqlite3.connect(":memory:")) as plain:
        for database in (plain, connection):
            database.execute(f"CREATE TABLE t (id INTEGER PRIMARY KEY, {COLUMNS})")
            database.executemany(
                "INSERT INTO t VALUES (?1, ?2, ?2, ?2, ?2, ?2, ?2)", list(enumerate(VALUES))
            )
            database.commit()
            database.execute("INSERT INTO t (id) VALUES (100)")

        # SQLite treats a list of one or two values differently from a longer list.
        lists = [[], [None], [1, None], *([value, 77, 78] for value in VALUES)]
        for values in lists:
            marks = ", ".join("?" * len(values))
            for operator in ("IN", "NOT IN"):
                query = f"SELECT id FROM t WHERE {column} {operator} ({marks}) ORDER BY id"
                found = connection.execute(
                    t"SELECT id FROM t WHERE {column:i} {sql.SQL(operator):q} {values} ORDER BY id"
                )
                assert found.fetchall() == plain.execute(query, values).fetchall(), values


@pytest.mark.main
@pytest.mark.parametrize("count", [0, 3, 50_000])
def test_lists_in_writes(connection, count):
    connection.executescript("""
        CREATE TABLE json_each (type, value);
        CREATE TABLE star (id TEXT PRIMARY KEY, type, value);
        CREATE TABLE chosen (id TEXT REFERENCES star ON DELETE CASCADE);
    """)
    listed = [uuid.UUID(int=number) for number in range(count)]
    stored = [uuid.UUID(int=number) for number in (0, 2, 49_999, 50_000)]
    matches = [(str(key),) for key in stored if key.int < count]
    connection.executemany("INSERT INTO star (id) VALUES (?)", [[key] for key in stored])
    connection.commit()

    update = t"UPDATE star SET value = {1} WHERE id IN {listed} AND {2} = 2 RETURNING id"
    assert sorted(connection.execute(update).fetchall()) == matches
    connection.execute(t"INSERT INTO chosen SELECT id FROM star WHERE id IN {tuple(listed)}")
    deleted = connection.execute(t"DELETE FROM star WHERE id NOT IN {set(listed)}")
    assert deleted.rowcount == len(stored) - len(matches)
    connection.commit()

    joined = "SELECT id FROM star JOIN chosen USING (id) WHERE value = 1 ORDER BY id"
    assert connection.execute(joined).fetchall() == matches


@pytest.mark.usefixtures("list_form")
def test_list_with_client_objects(connection):
    connection.execute("CREATE TABLE star (id INTEGER PRIMARY KEY)")
    connection.execute("INSERT INTO star VALUES (1), (2), (3)")
    connection.commit()
    connection.create_function("twice", 1, lambda number: 2 * number)
    connection.execute(t"CREATE TEMP TABLE seen AS SELECT id FROM star WHERE id IN {[1, 2]}")

    query = t"SELECT twice(id) FROM seen JOIN star USING (id) WHERE id IN {[2, 3]}"
    assert connection.execute(query).fetchall() == [(4,)]
    assert connection.execute(t"DELETE FROM star WHERE twice(id) IN {[2]}").rowcount == 1


@pytest.mark.usefixtures("list_form")
def test_commit_validates_a_query_with_a_list(target):
    with closing(pyrqlite.connect(target)) as reader, closing(pyrqlite.connect(target)) as rival:
        rival.executescript("CREATE TABLE star (id INTEGER PRIMARY KEY); CREATE TABLE total (n)")
        counted = reader.execute(t"SELECT count(*) FROM star WHERE id IN {[1, 2]}").fetchone()
        reader.execute("INSERT INTO total VALUES (?)", counted)

        rival.execute("INSERT INTO star VALUES (2)")
        rival.commit()
        with pytest.raises(pyrqlite.SerializationError):
            reader.commit()


@pytest.mark.usefixtures("list_form")
def test_adapters_for_lists_and_strings(monkeypatch):
    monkeypatch.setitem(pyrqlite.adapters, list, json.dumps)
    pyrqlite.register_adapter(str, str.upper)
    with closing(pyrqlite.connect(":memory:")) as connection:
        query = (
            t"SELECT {[1]}, '[1]' IN ({[1]}), 1 IN {[1]}, '[1]' IN {[[1]]}, 'A' IN {['a', None]}"
        )
        assert connection.execute(query).fetchall() == [("[1]", 1, 1, 1, 1)]


@pytest.mark.usefixtures("list_form")
def test_sqlite3_interface_adapts_the_items_of_a_list(monkeypatch):
    monkeypatch.setitem(sqlite3.adapters, (uuid.UUID, sqlite3.PrepareProtocol), lambda key: key.int)
    with closing(pyrqlite.sqlite3.connect(":memory:")) as connection:
        query = t"SELECT 7 IN {[uuid.UUID(int=7)]}, 7 IN {[math.nan]}"
        assert connection.execute(query).fetchall() == [(1, None)]


def test_name_that_touches_a_word_is_refused(connection):
    """SQLite would read the table `sale` under the alias `_old`."""
    table = "sale"
    connection.executescript("CREATE TABLE sale (a); CREATE TABLE sale_old (b)")
    for name in (t"{table:i}_old", t"{table:i}2", t"{table:i}€", t"{table:i}$a", t"old_{table:i}"):
        with pytest.raises(pyrqlite.ProgrammingError, match="Build a longer name in Python"):
            connection.execute(t"SELECT * FROM {name:q}")

    cursor = connection.execute(t"SELECT * FROM main.{table + '_old':i},{table:i} LIMIT{1}")
    assert cursor.column_names == ("b", "a")
