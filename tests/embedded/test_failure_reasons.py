"""The process that has a file open tells the other processes why their request has failed."""

import errno

import pytest

from rqlite_embedded.local import _describe


@pytest.mark.parametrize(
    ("failure", "reason"),
    [
        (OSError(errno.ENOSPC, "No space left on device", "/tmp/a"), "No space left on device"),
        (RuntimeError("the database is closed"), "the database is closed"),
        (MemoryError(), "MemoryError"),
    ],
)
def test_reason(failure: Exception, reason: str) -> None:
    assert _describe(failure) == reason
