"""Which operands hide a subquery, so that a check in SQL would run it twice."""

import apsw
import pytest

from pyrqlite._plan.sandboxing.costly_operands import costly_to_repeat
from pyrqlite._plan.sandboxing.operand_checks import with_operand_checks
from pyrqlite._sql import tree
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import schema_of

COMPUTED = "SELECT (SELECT max(name) FROM main.tag) AS name"


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("sql", "is_costly"),
    [
        (f"SELECT substr(name, 2) FROM ({COMPUTED})", True),
        (f"SELECT substr(d.name, 2) FROM tag, ({COMPUTED}) AS d", True),
        (f"SELECT substr(t.name, 2) FROM tag AS t, ({COMPUTED})", False),
        (f"WITH tag AS ({COMPUTED}) SELECT substr(tag.name, 2) FROM tag", True),
        (f"SELECT (SELECT substr(tag.name, 2) FROM ({COMPUTED}) AS tag) FROM tag", True),
        (
            f"SELECT substr(name, 2) FROM ({COMPUTED.replace('SELECT', 'SELECT DISTINCT', 1)})",
            False,
        ),
        ("SELECT (SELECT 1) AS n FROM tag WHERE substr(n, 2) GROUP BY name", True),
    ],
    ids=[
        "derived column",
        "qualified",
        "column of a stored table",
        "CTE with a table's name",
        "alias with a table's name",
        "stored by DISTINCT",
        "alias in its own query",
    ],
)
def test_operand(sql: str, is_costly: bool) -> None:
    database = apsw.Connection(":memory:")
    database.execute("CREATE TABLE tag (name)")

    root = parse(sql).tree
    calls = root.walk(tree.FunctionCall)
    operands = [call.arguments[0] for call in calls if call.function == "substr"]

    costly = costly_to_repeat(operands, root, schema_of(database))

    assert bool(costly) is is_costly


def test_view_in_an_update_is_not_evaluated_twice() -> None:
    database = apsw.Connection(":memory:")
    database.execute(f"CREATE TABLE tag (name); CREATE VIEW last AS {COMPUTED}")
    statement = parse("UPDATE tag SET name = substr(last.name, 2) FROM last")

    checked = with_operand_checks(statement, schema_of(database))

    assert checked.count("last.name") == 1
