"""The process that has a file open tells the other processes why their request has failed."""

import errno

import pytest

from rqlite_embedded import DatabaseInUse
from rqlite_embedded.local import describe


@pytest.mark.parametrize(
    ("failure", "reason"),
    [
        (OSError(errno.ENOSPC, "No space left on device", "/tmp/a"), "No space left on device"),
        (RuntimeError("the database is closed"), "the database is closed"),
        (MemoryError(), "MemoryError"),
    ],
)
def test_reason(failure: Exception, reason: str) -> None:
    assert describe(failure) == reason


@pytest.mark.parametrize(
    ("url", "password", "advice"),
    [
        ("", "", "is not responding"),
        ("http://localhost:4001", "", "connect to http://localhost:4001"),
        ("http://localhost:4001", "secret", "use pyrqlite.connect('file:app.db') to share it"),
    ],
)
def test_advice_for_a_file_in_use(url: str, password: str, advice: str) -> None:
    assert str(DatabaseInUse("app.db", url, password)).endswith(advice)
