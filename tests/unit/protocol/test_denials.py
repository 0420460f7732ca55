"""A denial names the PRAGMA that the server has refused."""

import pytest

from pyrqlite._protocol.error_mapping import DENIED
from pyrqlite._protocol.messages import WireStatement, dumps, mark_denials, parse_batch_result
from pyrqlite.errors import NotSupportedError, OperationalError


@pytest.mark.every_case
@pytest.mark.parametrize(
    "statement", ["PRAGMA table_info(t)", ["SELECT * FROM pragma_table_info(?)", "t"]]
)
def test_with_and_without_parameters(statement: WireStatement) -> None:
    [result] = parse_batch_result(dumps({"results": [{"error": DENIED}]})).results

    mark_denials([result], [statement], "v11.0.0")

    with pytest.raises(NotSupportedError, match=r"rqlite 11\.0\.0 denied .* PRAGMA table_info\."):
        result.check()


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("sql", "error", "message"),
    [
        ("SELECT * FROM health", NotSupportedError, r"^the server denied .* in a view or trigger"),
        ("SELECT LOAD_EXTENSION('a')", OperationalError, "^not authorized$"),
    ],
)
def test_without_a_pragma_or_a_version(sql: str, error: type[Exception], message: str) -> None:
    [result] = parse_batch_result(dumps({"results": [{"error": DENIED}]})).results

    mark_denials([result], [sql], "")

    with pytest.raises(error, match=message):
        result.check()
