"""What the driver concludes from a server's results."""

import pytest

from pyrqlite._protocol.chained_transactions import PLAIN, Conditional
from pyrqlite._protocol.messages import dumps, parse_batch_result
from pyrqlite._protocol.server_extensions import Extensions


def parse(*results):
    return parse_batch_result(dumps({"results": results})).results


@pytest.mark.parametrize(
    ("fields", "rowid"),
    [
        ({}, 7),
        ({"rows_affected": 1}, 0),
        ({"last_insert_id": 8}, 8),
        ({"columns": ["id"]}, None),
        ({"error": "constraint failed"}, None),
    ],
)
def test_rowid_after_the_next_statement(fields, rowid):
    _, result = parse({"last_insert_id": 7, "rows_affected": 1}, fields)
    assert result.last_insert_id == rowid


@pytest.mark.parametrize(
    ("error", "errors"),
    [("no such savepoint: changed", [None, None]), ("disk I/O error", ["disk I/O error"])],
)
def test_conditional_statement_reports_only_a_failing_disk(error, errors):
    head = [Conditional("DELETE FROM note", condition="RELEASE changed")]
    results = parse({"error": error}, {}, {}, {"error": "no transaction is active"})

    assert [result.error for result in PLAIN.results(results, head)] == errors


@pytest.mark.parametrize(
    ("function", "arguments", "may_vary"),
    [("eval", 2, True), ("ulid", 0, True), ("ulid", None, True), ("ulid", 1, False)],
)
def test_function_may_vary_with_the_arguments_that_it_was_declared_with(
    function, arguments, may_vary
):
    [result] = parse({"values": [['[["eval", -1], ["ulid", 0]]', "[]"]]})
    assert Extensions.read(result).may_vary(function, arguments) is may_vary


def test_ordinary_statement_before_a_conditional_one_keeps_its_error():
    head = ["DELETE FROM note", Conditional("DELETE FROM tag", condition="RELEASE changed")]
    results = parse({"error": "no such table: note"}, {}, {}, {}, {})

    assert [result.error for result in PLAIN.results(results, head)] == ["no such table: note"]
