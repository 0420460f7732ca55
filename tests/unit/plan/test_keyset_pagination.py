"""Keyset pagination returns the query's rows, and later pages cost no extra VM steps."""

from contextlib import closing
from typing import Any

import apsw
import pytest

from pyrqlite._plan.keyset_pagination import plan_pages
from pyrqlite._sql.schema_queries import SCHEMA_QUERIES, schema_from_rows
from pyrqlite._sql.statement import parse

TABLE = """
CREATE TABLE t (id INTEGER PRIMARY KEY, a INT NOT NULL, b INT NOT NULL, UNIQUE (a, b));
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 900)
INSERT INTO t SELECT i, i / 2, i FROM n;
"""


@pytest.mark.parametrize("order", ["id", "id DESC", "a, b", "a DESC, b DESC"])
@pytest.mark.parametrize(
    "condition",
    [
        "{0} > 5",
        "{0} BETWEEN 5 AND 400",
        "{0} >= 5 AND {0} < 400",
        "400 >= {0} AND (5 < {0} AND b % 9)",
    ],
)
def test_each_page_seeks_to_its_key(condition: str, order: str) -> None:
    query = (
        f"SELECT id, a, b FROM t WHERE {condition.format(order[:2].strip(', '))} ORDER BY {order}"
    )
    steps = [0]

    def count() -> bool:
        steps[-1] += 1
        return False

    with closing(apsw.Connection(":memory:")) as sqlite:
        sqlite.execute(TABLE)
        schema = schema_from_rows(
            [sqlite.execute(schema_query).get for schema_query in SCHEMA_QUERIES], None
        )
        pages, expected = plan_pages(parse(query), (), schema), sqlite.execute(query).fetchall()
        assert pages is not None
        sqlite.set_progress_handler(count, 10)
        rows: list[Any] = []
        page = pages.after((), 20)
        while found := sqlite.execute(page.statement.text, tuple(page.values)).fetchall():
            rows += found
            page = pages.after(pages.key_of(rows[-1]), 20)
            steps.append(0)
    assert rows == expected
    assert max(steps) < 3 * steps[0]
