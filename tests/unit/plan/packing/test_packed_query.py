"""Run the SQL generated for packed reads on SQLite, and check the results."""

import math
from typing import Any

import apsw
import apsw.ext
import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyrqlite import OperationalError
from pyrqlite._plan.binding.result_columns import EXACT, HEX, count_columns, known_columns
from pyrqlite._plan.packing.packed_query import (
    WrongForm,
    columns_query,
    names_query,
    unpack_columns,
)
from pyrqlite._sql.schema_queries import SCHEMA_QUERIES, schema_from_rows
from pyrqlite._sql.statement import parse


def database() -> apsw.Connection:
    made = apsw.Connection(":memory:")
    made.execute(
        """
        CREATE TABLE t (id INTEGER PRIMARY KEY, a, b REAL, c TEXT);
        INSERT INTO t VALUES (1, 'x', 1.0, '[1]'), (2, x'00ff', NULL, 'é"\\'), (3, 2, 9e999, ''),
            (4, NULL, -0.5, char(0, 65533)), (5, x'', 1e300, x'31');
        """
    )
    return made


QUERIES = [
    *("SELECT * FROM t", "SELECT a, b, c FROM t ORDER BY id DESC", "SELECT a FROM t LIMIT 2"),
    *(
        "SELECT a FROM t LIMIT 1 OFFSET 2",
        "SELECT a FROM t ORDER BY id LIMIT 3, 1",
        "SELECT 1",
        "VALUES (1), (x'61')",
    ),
    *("SELECT a FROM t UNION SELECT b FROM t", "SELECT id FROM t UNION ALL VALUES (1.5), ('z')"),
    *(
        "SELECT b FROM t EXCEPT SELECT 1",
        "SELECT id, b FROM t UNION ALL SELECT b, id FROM t ORDER BY 1, 2",
    ),
    *(
        "SELECT a FROM t INTERSECT SELECT a FROM t WHERE id < 3",
        "SELECT c COLLATE NOCASE FROM t UNION SELECT 'É'",
    ),
    *(
        "WITH q(x, y) AS (SELECT a, c FROM t) SELECT y, x FROM q",
        "SELECT count(*), max(a), group_concat(id) FROM t",
    ),
    *(
        "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 4) SELECT i, i / 2.0 FROM n",
    ),
    *(
        "SELECT DISTINCT typeof(a) FROM t",
        "SELECT a FROM t WHERE id IN (VALUES (1), (2))",
        "SELECT json('[1]'), json_array(1)",
    ),
    *(
        "SELECT id, sum(id) OVER (ORDER BY id) FROM t",
        "SELECT l.a, r.* FROM t AS l JOIN t AS r USING (id)",
    ),
    *(
        "SELECT id AS x, a AS x FROM t -- comment",
        "SELECT a /* ; */ FROM t;",
        "SELECT a FROM t WHERE 0",
    ),
    *("SELECT (SELECT a FROM t LIMIT 1), EXISTS (SELECT 1)", "SELECT 9e999, -9e999, 1e400 - 1e400"),
]


@pytest.mark.parametrize("sql", QUERIES)
def test_rows_names_and_types(sql: str) -> None:
    compare(database(), sql)


def test_rows_are_sorted_by_the_values_that_they_show() -> None:
    query = columns_query(parse("SELECT random() FROM t, t AS u ORDER BY 1"), (EXACT,))
    rows = unpack_columns([database().execute(query).get], [("", "")])
    assert rows == sorted(rows)


NEAREST = "SELECT rowid, distance FROM v WHERE e MATCH '[0]'"


@pytest.mark.parametrize(
    "sql",
    [
        f"{NEAREST} AND k = 2",
        f"{NEAREST} AND k = 2 ORDER BY distance",
        f"{NEAREST} ORDER BY distance LIMIT 2",
        f"{NEAREST} AND k = 2 UNION ALL {NEAREST} AND k = 1",
        f"{NEAREST} AND k = 2 UNION ALL VALUES (7, 7)",
        f"WITH n AS ({NEAREST} AND k = 2) SELECT * FROM n",
        f"WITH n AS ({NEAREST} LIMIT 2) SELECT * FROM n",
        "SELECT * FROM nearest",
        "SELECT a, distance FROM v JOIN t ON t.id = v.rowid WHERE e MATCH '[0]' AND k = 2",
    ],
)
def test_no_limit_is_added_to_virtual_table_queries(sql: str) -> None:
    connection = database()
    connection.enable_load_extension(True)
    connection.load_extension(pytest.importorskip("sqlite_vec").loadable_path())
    connection.execute(
        f"""
        CREATE VIRTUAL TABLE v USING vec0(e float[1]);
        INSERT INTO v (rowid, e) VALUES (1, '[3]'), (2, '[1]'), (3, '[2]');
        CREATE VIEW nearest AS {NEAREST} AND k = 2;
        """
    )
    compare(connection, sql)


def test_each_value_is_computed_once() -> None:
    connection, numbers = database(), iter(range(100))
    connection.create_scalar_function("next", lambda *_: next(numbers))
    (texts,) = connection.execute(columns_query(parse("SELECT next() FROM t"), (EXACT,)))
    assert texts == ("[0,1,2,3,4]",)


def compare(connection: apsw.Connection, sql: str) -> None:
    statement = parse(sql)
    info = apsw.ext.query_info(connection, statement.text)
    expected = connection.execute(statement.text).fetchall()
    width = len(info.description)
    assert count_columns(statement) in (None, width)
    names = apsw.ext.query_info(connection, names_query(statement, width))
    assert names.description == info.description
    assert connection.execute(names_query(statement, width)).fetchall() == []
    for packing in (EXACT, HEX):
        (texts,) = connection.execute(columns_query(statement, (packing,) * width))
        assert repr(unpack_rows(texts, width)) == repr(expected)


def unpack_rows(texts: tuple[Any, ...], width: int) -> list[tuple[Any, ...]]:
    columns = [("", "")] * width
    try:
        return unpack_columns(texts, columns)
    except WrongForm:  # for U+FFFD, which the database of these tests really holds
        mark = "\ue000"
        rows = unpack_columns([text.replace("\ufffd", mark) for text in texts], columns)
        return [
            tuple(v.replace(mark, "\ufffd") if isinstance(v, str) else v for v in row)
            for row in rows
        ]


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("SELECT 1", 1),
        ("SELECT a, b", 2),
        ("SELECT (a, b), f(c, d), 'x, y', \"p, q\", [r, s]", 5),
        ("SELECT DISTINCT a, b FROM t", 2),
        ("SELECT ALL a FROM t", 1),
        ("SELECT CASE a WHEN 1 THEN (2, 3) END, b FROM t", 2),
        ("SELECT *", None),
        ("SELECT a, t.* FROM t", None),
        ("SELECT a.b.* FROM t", None),
        ("SELECT DISTINCT * FROM t", None),
        ("SELECT a * b, 2*3, count(*) FROM t", 3),
        ("SELECT -a, ~b, +c, NOT d", 4),
        ("SELECT a FROM t, u, v", 1),
        ("SELECT a, b UNION SELECT 1, 2", 2),
        ("VALUES (1, 2, (3)), (4, 5, 6)", 3),
        ("VALUES (1)", 1),
        ("WITH x AS (SELECT 1, 2) SELECT a, b, c FROM x", 3),
    ],
)
def test_widths(sql: str, expected: int | None) -> None:
    assert count_columns(parse(sql)) == expected


@pytest.mark.parametrize("width", [1, 99, 100, 101, 250, 1000])
def test_wide_rows(width: int) -> None:
    connection = database()
    statement = parse(f"SELECT {', '.join(['?'] * width)}")
    values = [bytes([number % 256]) if number % 3 == 0 else number for number in range(width)]
    (texts,) = connection.execute(columns_query(statement, (EXACT,) * width), values)
    assert unpack_columns(texts, [("", "")] * width) == [tuple(values)]


VALUES = (
    st.none()
    | st.integers(-(2**63), 2**63 - 1)
    | st.floats(allow_nan=False)
    | st.text(st.characters(codec="utf-8", exclude_characters="\ufffd"))
    | st.binary()
)


@given(st.lists(st.tuples(VALUES, VALUES), max_size=20))
def test_any_values(rows: list[tuple[Any, Any]]) -> None:
    connection = apsw.Connection(":memory:")
    connection.execute("CREATE TABLE v (a, b)")
    connection.executemany("INSERT INTO v VALUES (?, ?)", rows)
    statement = parse("SELECT a, b FROM v ORDER BY rowid")
    for packing in (EXACT, HEX):
        (texts,) = connection.execute(columns_query(statement, (packing, packing)))
        found = unpack_columns(texts, [("a", ""), ("b", "")])
        assert len(found) == len(rows)
        for found_row, row in zip(found, rows, strict=True):
            assert all(
                type(one) is type(other) and one == other
                for one, other in zip(found_row, row, strict=True)
            )


def test_invalid_utf8() -> None:
    names = [("name", "")]
    with pytest.raises(WrongForm):
        unpack_columns(['["a\ufffd"]'], names)
    with pytest.raises(OperationalError, match=r"UTF-8.*'name'.*\\xff"):
        unpack_columns(['[["41FF","61"]]'], names)
    assert unpack_columns(['[["EFBFBD","61"],["FF"],null,9.0e+999]'], names) == [
        ("\ufffd",),
        (b"\xff",),
        (None,),
        (math.inf,),
    ]


TABLES = """
    CREATE TABLE t (a INTEGER, "B b" VARCHAR(9), c, id INTEGER PRIMARY KEY, g DATE AS (a) VIRTUAL);
    CREATE TABLE u (id TEXT, c REAL, d BLOB);
    CREATE VIEW v AS SELECT a FROM t;
"""


@pytest.mark.parametrize(
    "sql",
    [
        'SELECT a, "b B", t.C, main.t.Id, g FROM t',
        "SELECT a AS x, a y, a 'z', a AS \"p q\", a [r] FROM t WHERE a = 1 ORDER BY a LIMIT 5",
        "SELECT DISTINCT a FROM t AS one WHERE one.a IN (1, 2)",
        'SELECT one.id, two.id AS i, d, "B b" FROM t one JOIN main.u AS two ON (one.id = two.id)',
        "SELECT t.c, u.c, a FROM t LEFT JOIN u USING (id), u AS w",
        "SELECT a, count(*) FROM t GROUP BY a HAVING count(*) > 1",
        "SELECT a ISNULL, a NOTNULL, a IS NULL, a COLLATE NOCASE, -a, + a, a||'' FROM t",
        "SELECT 1, 'x' , 1.5  +  2 , NULL, TRUE, x'00', count(*) AS n, max( a ) FROM t",
        "SELECT 1 /* one */ , 2 -- two\n , 3 /* three */ FROM t",
        "SELECT 1 /* one */",
        "SELECT CASE a WHEN 1 THEN 2 END, CAST(a AS TEXT), likely(a), (a)+1, (a) IS 1 FROM t",
        "SELECT sum(a) OVER w, sum(a) FILTER (WHERE a > 1) s FROM t WINDOW w AS (ORDER BY a)",
        "SELECT count(*) FROM (SELECT a FROM t)",
        "WITH x AS (SELECT 1) SELECT count(*) FROM x",
        "SELECT EXISTS (SELECT a FROM t), a IN (1, 2), a BETWEEN 1 AND a FROM t",
    ],
)
def test_known_columns_match_sqlite(sql: str) -> None:
    connection = apsw.Connection(":memory:")
    connection.execute(TABLES)
    schema = schema_from_rows([connection.execute(query).get for query in SCHEMA_QUERIES])
    statement = parse(sql)
    expected = apsw.ext.query_info(connection, statement.text).description
    columns = known_columns(statement, schema)
    assert columns is not None
    assert columns.described == [(name, (kind or "").lower()) for name, kind in expected]


@pytest.mark.parametrize(
    "sql",
    [
        *(
            "SELECT * FROM t",
            "SELECT t.*, a FROM t",
            "SELECT a FROM v",
            "SELECT a",
            "SELECT rowid FROM t",
        ),
        *("SELECT (a) FROM t", "SELECT (SELECT a FROM t)", "SELECT 1 UNION SELECT 2", "VALUES (1)"),
        *("WITH t AS (SELECT 1 AS a) SELECT a FROM t", "SELECT a FROM (SELECT 1 AS a)"),
        *(
            "SELECT id FROM t JOIN u USING (id)",
            'SELECT "text" FROM t',
            "SELECT u.a FROM t",
            "SELECT a FROM t, v",
        ),
    ],
)
def test_columns_that_cannot_be_inferred(sql: str) -> None:
    connection = apsw.Connection(":memory:")
    connection.execute(TABLES)
    schema = schema_from_rows([connection.execute(query).get for query in SCHEMA_QUERIES])
    assert known_columns(parse(sql), schema) is None


@pytest.mark.parametrize("length", [1, 50_000])
def test_replacement_character_is_read_again_as_bytes(length):
    column = f'["{"a" * length}\ufffd"]'

    with pytest.raises(WrongForm) as raised:
        unpack_columns([column], [("body", "text")])

    assert raised.value.packing == HEX
