"""A keyword that contradicts the URL raises, even if it has its default value."""

from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import dbapi2, sqlite3


def test_disagreement_raises() -> None:
    cases: list[tuple[str, dict[str, Any]]] = [
        ("autocommit=true", {"autocommit": False}),
        ("isolation_level=READ_COMMITTED", {"isolation_level": "SERIALIZABLE"}),
        ("isolation_level=autocommit", {"autocommit": False}),
        ("autocommit=false", {"isolation_level": "AUTOCOMMIT"}),
        ("insecure=true", {"insecure": False}),
        ("timeout=5", {"timeout": 60}),
    ]
    for query, keywords in cases:
        with pytest.raises(pyrqlite.InterfaceError, match="set only one of them"):
            pyrqlite.connect(f"https://a/?{query}", **keywords)


def test_other_spellings_and_none_agree() -> None:
    url = "http://a/?isolation_level=serializable&level=strong"
    with closing(pyrqlite.connect(url, isolation_level="SERIALIZABLE", level=None)) as connection:
        assert connection.options.level == "strong"


def test_defaults_of_other_interfaces_do_not_count() -> None:
    url = "http://a/?detect_types=1&isolation_level=READ_COMMITTED"
    for connection in (dbapi2.connect(url), sqlite3.connect(url, autocommit=False)):
        with closing(connection):
            assert connection.options.detect_types == 1
