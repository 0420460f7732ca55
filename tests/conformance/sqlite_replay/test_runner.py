"""The replay notices differences, and fails unless they match the list."""

import pytest

import pyrqlite
from tests.conformance.sqlite_replay.compare import Result, check, compare
from tests.conformance.sqlite_replay.record import Event, fixed_half, other_half


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("actual", "kind"),
    [
        (Result(None, ["n"], [(1,), (2,)]), "same"),
        (Result(None, ["n"], [(1.0,), (2,)]), "silent: rows"),
        (Result(None, ["n"], [(2,), (1,)]), "silent: rows"),
        (Result(None, ["m"], [(1,), (2,)]), "silent: names"),
        (Result(pyrqlite.NotSupportedError()), "refusal"),
        (Result(pyrqlite.OperationalError()), "wrong error"),
        (Result(KeyError()), "crash"),
    ],
)
def test_kinds_of_difference(actual: Result, kind: str) -> None:
    expected = Result(None, ["n"], [(1,), (2,)])
    assert compare("SELECT n FROM t ORDER BY n", "SELECT", expected, actual) == kind


def test_a_listed_refusal_does_not_excuse_a_silent_difference() -> None:
    known = [{"kind": "refusal", "all": ["a/1", "not_replayed/1"], "sqlite3": ["a/2"]}]
    assert check("autocommit", {"a": [9, [("refusal", "1", "")]]}, known)[1] == []
    assert check("autocommit", {"a": [9, [("silent", "1", "why")]]}, known)[1] == [
        "Not listed: a/1 (autocommit, silent)\nwhy",
        "Gone: a/1 (autocommit, refusal)",
    ]


def test_the_halves_share_the_setup_and_divide_the_queries() -> None:
    setup = [Event("reset"), Event("sql", sql="CREATE TABLE t (n)")]
    queries = [Event("sql", sql=f"SELECT n + {n} FROM t") for n in range(8)]
    assert fixed_half(setup + queries) == setup + queries[:5]
    assert other_half(setup + queries) == setup + queries[5:]
