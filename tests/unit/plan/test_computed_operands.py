"""Which operands hide a subquery, so that a check in SQL would run it twice."""

import apsw
import pytest

from pyrqlite._plan.sandboxing.operand_checks import CHECK_TEXT, with_operand_checks
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import schema_of

COMPUTED = "SELECT (SELECT max(name) FROM main.tag) AS name"


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("sql", "is_costly"),
    [
        (f"SELECT substr(name, 2) FROM ({COMPUTED})", True),
        (f"SELECT substr(d.name, 2) FROM tag, ({COMPUTED}) AS d", True),
        (f"WITH tag AS ({COMPUTED}) SELECT substr(tag.name, 2) FROM tag", True),
        (f"SELECT (SELECT substr(tag.name, 2) FROM ({COMPUTED}) AS tag) FROM tag", True),
        ("SELECT (SELECT 1) AS n FROM tag WHERE substr(n, 2) GROUP BY name", True),
        (
            f"SELECT substr(b, 2) FROM (SELECT a AS b FROM (SELECT name AS a FROM ({COMPUTED})))",
            True,
        ),
        ("SELECT substr(b, 2) FROM (SELECT a AS b FROM (SELECT name AS a FROM tag))", False),
        ("SELECT substr(name, 2), (SELECT 1) AS n FROM tag", False),
    ],
    ids=[
        "derived column",
        "qualified",
        "CTE with a table's name",
        "alias with a table's name",
        "alias in its own query",
        "renamed twice",
        "stored column renamed twice",
        "other name",
    ],
)
def test_operand(sql: str, is_costly: bool) -> None:
    database = apsw.Connection(":memory:")
    database.execute("CREATE TABLE tag (name)")

    checked = with_operand_checks(parse(sql), schema_of(database))

    assert (CHECK_TEXT in checked) is is_costly


def test_view_in_an_update_is_not_evaluated_twice() -> None:
    database = apsw.Connection(":memory:")
    database.execute(f"CREATE TABLE tag (name); CREATE VIEW last AS {COMPUTED}")
    statement = parse("UPDATE tag SET name = substr(last.name, 2) FROM last")

    checked = with_operand_checks(statement, schema_of(database))

    assert checked.count("last.name") == 1
