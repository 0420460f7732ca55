"""For tests whose canned answers are those to a write and its note."""

from __future__ import annotations

import pytest

from pyrqlite._database import schema_loader
from pyrqlite._database.delivery import write_request


@pytest.fixture(autouse=True)
def without_outside_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave out the watermark and the fingerprint. They need a database: see `test_outside_changes.py`."""
    monkeypatch.setattr(write_request, "_head_of", lambda *_: [])
    monkeypatch.setattr(schema_loader, "fingerprint", lambda *_: None)
