"""A fixture for tests whose canned responses cover only a write and its version bump."""

from __future__ import annotations

import pytest

from pyrqlite._database import schema_loader
from pyrqlite._database.delivery import write_request


@pytest.fixture(autouse=True)
def without_outside_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable the watermark and schema fingerprint, which need a real database.

    Both are tested in `test_outside_changes.py`.
    """
    monkeypatch.setattr(write_request, "_head_of", lambda *_: [])
    monkeypatch.setattr(schema_loader, "fingerprint", lambda *_: None)
