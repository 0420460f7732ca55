"""For tests whose canned answers are those to a write and its note."""

from __future__ import annotations

from functools import partial

import pytest

from pyrqlite._database import schema, send_write
from pyrqlite._database.session import send_statements
from pyrqlite._transport.io import RequestKind


@pytest.fixture(autouse=True)
def without_outside_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave out the watermark and the fingerprint. They need a database: see `test_outside_changes.py`."""
    send = partial(send_statements, kind=RequestKind.WRITE)
    monkeypatch.setattr(send_write, "_send_after_watermark", send)
    monkeypatch.setattr(schema, "fingerprint", lambda *_: None)
