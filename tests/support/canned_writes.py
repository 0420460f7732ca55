"""A fixture for tests whose canned responses cover only a write and its version bump."""

import pytest

from pyrqlite._database import schema_loader
from pyrqlite._database.delivery import write_request


@pytest.fixture(autouse=True)
def without_outside_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable the request's head, the `-fk` flag and the fingerprint, which need a real database."""
    monkeypatch.setattr(write_request, "write_head", lambda *_, **__: [])
    monkeypatch.setattr(write_request, "queue_head", lambda *_: [])
    monkeypatch.setattr(schema_loader, "learn_fk_flag", lambda *_: ())
    monkeypatch.setattr(schema_loader, "fingerprint", lambda *_: None)
