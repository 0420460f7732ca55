"""A node that has just started, or a replica, may not have a table yet."""

from __future__ import annotations

from typing import Any

import pytest

from pyrqlite import Connection, ProgrammingError
from tests.support.clients import count_requests
from tests.support.io_modes import sync_only

io_mode = sync_only  # these tests do not depend on the I/O mode


@pytest.mark.parametrize(("level", "waits"), [("weak", 1), ("auto", 1), ("none", 0)])
def test_trivial_read_confirms_missing_table(other: Connection, level: Any, waits: int) -> None:
    sent = count_requests(other)
    with pytest.raises(ProgrammingError, match="no such table"):
        other.execute("SELECT count(*) FROM missing", level=level)

    strong = [request for request in sent.requests if request.parameters.get("level") == "strong"]
    assert [request.body for request in strong].count(b'["SELECT 1"]') == waits
    assert not any(b"missing" in (request.body or b"") for request in strong)


def test_other_errors_need_no_confirmation(other: Connection) -> None:
    sent = count_requests(other)
    with pytest.raises(ProgrammingError, match="no such column"):
        other.execute("SELECT missing FROM t")

    assert "strong" not in [request.parameters.get("level") for request in sent.requests]
