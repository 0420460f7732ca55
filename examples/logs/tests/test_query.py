"""The query language."""

import sqlite3
from datetime import datetime

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from logs.query import FOREVER, QueryError, parse

FEW = settings(max_examples=50, deadline=None, suppress_health_check=list(HealthCheck))
NOW = 1_000_000.0


def test_times() -> None:
    query = parse("since:1h until:1970-01-12T00:00+00:00", NOW)
    assert (query.since, query.until) == (996_400_000_000, 950_400_000_000)
    day = datetime(2026, 12, 18).timestamp() * 1_000_000
    assert parse("since:2026-12-18", NOW).since == day
    assert parse("since:9999-12-31T23:59-12:00", NOW).since == FOREVER


def test_severities() -> None:
    assert parse("severity<=warning", NOW).severities == {0, 1, 2, 3, 4}
    assert parse("severity>=info", NOW).severities == {6, 7}
    assert parse("severity>alert severity<warning", NOW).severities == {2, 3}
    assert parse("severity<=error -severity:crit", NOW).severities == {0, 1, 3}


@pytest.mark.parametrize(
    ("text", "place", "message"),
    [
        ('login "no end', '"no end', "not closed"),
        ("a host: b", "host:", "missing"),
        ("a -", "-", "missing"),
        ("a severity<=loud", "severity<=loud", "emerg, alert"),
        ("since:soon", "since:soon", "15m"),
        ("a >>>", ">>>", "no letter"),
        ("ab*", "ab*", "three letters"),
        ("host<=web", "host<=web", "host:web"),
    ],
)
def test_errors_include_their_position(text: str, place: str, message: str) -> None:
    with pytest.raises(QueryError, match=message) as error:
        parse(text, NOW)
    assert text[error.value.start : error.value.end] == place


WORDS = st.sampled_from(
    [
        "login",
        "-GET",
        '"a b"',
        "-",
        '"',
        "host:",
        "x",
        "app:y",
        "severity<=",
        "err",
        "is:unparsed",
        "abc*",
        " ",
        "'",
    ]
)


@FEW
@given(st.text() | st.lists(WORDS).map("".join) | st.lists(WORDS).map(" ".join))
def test_sqlite_understands_every_query(text: str) -> None:
    try:
        query = parse(text, NOW)
    except QueryError:
        return
    with sqlite3.connect(":memory:") as connection:
        connection.execute("CREATE VIRTUAL TABLE word USING fts5(level, host, app, message)")
        if query.full_match is not None:
            connection.execute("SELECT * FROM word(?)", (query.full_match,))
    connection.close()
