"""A node that has just started, or a replica, may not have a table yet."""

from typing import Any

import pytest

from pyrqlite import Connection, ProgrammingError
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests

io_mode = sync_only  # these tests do not depend on the I/O mode

CONFIRMATION = b'["SELECT 1"]'


@pytest.mark.parametrize(("level", "waits"), [("weak", 1), ("auto", 1), ("none", 0)])
def test_trivial_read_confirms_missing_table(other: Connection, level: Any, waits: int) -> None:
    sent = count_requests(other)
    with pytest.raises(ProgrammingError, match="no such table"):
        other.execute("SELECT count(*) FROM missing", level=level)

    levels = [r.parameters.get("level") for r in sent.requests if r.body == CONFIRMATION]
    assert levels == ["linearizable"] * waits
    assert "strong" not in [request.parameters.get("level") for request in sent.requests]


def test_other_errors_need_no_confirmation(other: Connection) -> None:
    sent = count_requests(other)
    with pytest.raises(ProgrammingError, match="no such column"):
        other.execute("SELECT missing FROM t")

    assert CONFIRMATION not in [request.body for request in sent.requests]
