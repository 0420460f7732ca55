"""The functions of sqlite-vector depend on a connection's state, which no write may use."""

import pytest

from pyrqlite._plan.determinism.static_rewrites import objections_to
from pyrqlite._plan.determinism.unknown_sources import only_sets_up_connection
from pyrqlite._protocol.server_extensions import Extensions
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import parse

VECTOR = Extensions({"vector_init": [3], "vector_quantize_cleanup": [2]})
INIT = "vector_init('item', 'v', 'type=FLOAT32,dimension=2')"
CLEANUP = "vector_quantize_cleanup('item', 'v')"


def test_cleanup_is_refused_in_a_query_and_in_a_script() -> None:
    query = parse(f"SELECT {CLEANUP}")

    [suspect] = objections_to(query, Schema()).suspects

    assert query.may_write
    assert suspect.refusal(VECTOR) is not None


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("sql", "extensions", "expected"),
    [
        (f"SELECT {INIT}", VECTOR, True),
        (f"SELECT {INIT}", Extensions(), False),
        (f"SELECT {INIT}, {CLEANUP}", VECTOR, False),
        (f"SELECT {INIT} WHERE {CLEANUP}", VECTOR, False),
        (f"INSERT INTO log SELECT {INIT}", VECTOR, False),
    ],
)
def test_script_leaves_out_only_the_setup(sql: str, extensions: Extensions, expected: bool) -> None:
    assert only_sets_up_connection(parse(sql).tree, extensions) == expected
