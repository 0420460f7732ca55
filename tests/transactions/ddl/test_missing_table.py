"""A node that has just started, or a replica, may not have a table yet."""

from __future__ import annotations

from typing import Any

import pytest

from pyrqlite import Connection, ProgrammingError
from tests.support.clients import count_requests
from tests.support.io_modes import sync_only

io_mode = sync_only  # these tests do not depend on the I/O mode


@pytest.mark.parametrize(
    ("level", "last"), [("weak", "strong"), ("auto", "strong"), ("none", "none")]
)
def test_read_level_that_confirms_missing_table(other: Connection, level: Any, last: str) -> None:
    sent = count_requests(other)
    with pytest.raises(ProgrammingError, match="no such table"):
        other.execute("SELECT count(*) FROM missing", level=level)
    assert sent.requests[-1].parameters["level"] == last
