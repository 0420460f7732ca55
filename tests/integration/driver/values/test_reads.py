"""Query results match SQLite in values, types, column names and declared types."""

from contextlib import closing
from random import Random

import apsw
import pytest
from hypothesis import given
from hypothesis import strategies as st

import pyrqlite
from pyrqlite import Connection
from tests.integration.driver.values.queries import (
    FAILED,
    Query,
    QueryResult,
    Reference,
    database,
    query,
)
from tests.integration.driver.values.values import sortable_row
from tests.support.properties import examples
from tests.support.servers import reset_server

QUERIES = 12


def run_on_driver(connection: Connection, query: Query) -> QueryResult:
    try:
        cursor = connection.execute(query.dressed, query.values)
    except pyrqlite.Error:
        return FAILED
    rows = [sortable_row(row) for row in cursor.fetchall()]
    assert cursor.rowcount == len(rows)
    columns = [
        (name, None if code is None else str(code)) for name, code, *_ in cursor.description or ()
    ]
    return QueryResult(rows, columns)


@pytest.mark.slow
@examples(40)
@given(random=st.randoms())
def test_queries(random: Random, url: str) -> None:
    reference = Reference()
    made = database(random)
    reference.load(made)
    reset_server(url)
    with pyrqlite.connect(url, autocommit=True) as connection:
        for sql, values in made.statements:
            connection.execute(sql, values)
        for _ in range(QUERIES):
            generated = query(made, random)
            expected = reference.result_of(generated)
            for attempt in range(2):  # the second run uses the query form that the first selected
                actual = run_on_driver(connection, generated)
                if generated.ordered:
                    assert actual == expected, (attempt, generated, made.statements)
                else:
                    assert actual.as_bag() == expected.as_bag(), (
                        attempt,
                        generated,
                        made.statements,
                    )
    connection.close()


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT a FROM t UNION SELECT b FROM t ORDER BY t.b COLLATE NOCASE",
        "WITH u AS (SELECT b FROM t) SELECT a FROM t EXCEPT SELECT b FROM u ORDER BY 1 COLLATE NOCASE",
        "SELECT * FROM (SELECT a FROM t UNION SELECT b FROM t ORDER BY 1 COLLATE NOCASE LIMIT 9)",
        "SELECT CAST(1 AS REAL) UNION SELECT 2 ORDER BY 1 COLLATE NOCASE",
        "WITH n(a) AS (SELECT 'a' UNION SELECT 'b' FROM n ORDER BY 1 COLLATE NOCASE) SELECT a FROM n",
    ],
)
def test_a_collation_in_the_order_of_a_compound(sql: str, url: str) -> None:
    script = (
        "CREATE TABLE t (a, b); INSERT INTO t VALUES ('a', 'A'), ('A', 'a'), ('a', 'b'), ('B', 'a')"
    )
    with closing(apsw.Connection(":memory:")) as plain:
        expected = plain.execute(f"{script}; {sql}").fetchall()
    reset_server(url)
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(script)
        assert list(map(sortable_row, connection.execute(sql))) == list(map(sortable_row, expected))
