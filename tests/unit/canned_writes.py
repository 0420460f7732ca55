"""For tests whose canned answers are those to a write and its note."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from pyrqlite._database import schema, send_write
from pyrqlite._database.session import Session, send_statements
from pyrqlite._protocol.endpoints import Endpoint
from pyrqlite._protocol.messages import Answer, Item
from pyrqlite._transport.io import Flow, RequestKind


@pytest.fixture(autouse=True)
def without_outside_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave out the watermark and the fingerprint. They need a database: see `test_outside_changes.py`."""

    def send(
        session: Session,
        endpoint: Endpoint,
        items: Sequence[Item],
        timeout: float | None,
        kept: Sequence[Item],
    ) -> Flow[Answer]:
        return send_statements(session, endpoint, items, timeout, RequestKind.WRITE)

    monkeypatch.setattr(send_write, "_send_after_watermark", send)
    monkeypatch.setattr(schema, "fingerprint", lambda *_: None)
