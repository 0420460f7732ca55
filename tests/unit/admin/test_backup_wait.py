"""A backup waits for another backup, tested with canned responses."""

from __future__ import annotations

import io
from types import SimpleNamespace

import pytest

from pyrqlite import OperationalError
from pyrqlite._cluster import backup_wait
from pyrqlite._transport.sans_io import ResponseLost
from pyrqlite.admin._backup import backup_and_load
from pyrqlite.admin._backup.backup_and_load import BackupFormat, backup
from tests.support.canned_nodes import Nodes, Reply, session
from tests.unit.admin.downloads import HEALTHY, PAGE, download_responder

CONFLICT = b'CAS conflict: currently held by owner "backup" for 2.3s\n'
FORWARDED = [
    b"EOF\n",
    b"write protobuf bytes: write tcp 10.0.0.2:43790->10.0.0.1:4002: write: broken pipe\n",
]
REFUSALS = [
    b"pre-backup snapshot failed: failed to start snapshot: " + CONFLICT,
    b"failed to acquire backup CAS lock\n",
    CONFLICT,  # rqlite 8 and 9.0, without new writes
    *FORWARDED,
]
TARGETS = [None, "http://c:1"]


def status_replies(at: str | None) -> list[Reply]:
    return [HEALTHY] if at else []


def download(nodes: Nodes, at: str | None, timeout: float | None) -> bytes:
    """Run a backup on a clock that advances only when the driver sleeps."""
    file = io.BytesIO()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(backup_wait, "time", SimpleNamespace(monotonic=lambda: sum(nodes.slept)))
        patch.setattr(backup_and_load, "send_statements", lambda *_: ())  # skip the first read
        nodes.run(backup(session(), BackupFormat(), file, None, at, timeout))
    return file.getvalue()


@pytest.mark.parametrize("at", TARGETS)
@pytest.mark.parametrize("refusal", REFUSALS)
def test_backup_waits(refusal: bytes, at: str | None) -> None:
    nodes = Nodes(*status_replies(at), *[Reply(500, refusal)] * 6, download_responder(PAGE))
    assert download(nodes, at, 5) == PAGE
    assert nodes.slept == [0.1, 0.2, 0.4, 0.8, 1, 1]


@pytest.mark.parametrize("at", TARGETS)
@pytest.mark.parametrize("refusal", REFUSALS)
def test_wait_ends_at_the_timeout(refusal: bytes, at: str | None) -> None:
    nodes = Nodes(*status_replies(at), *[Reply(500, refusal)] * 20)
    with pytest.raises(OperationalError, match=r"another backup is running.*after 5 s") as caught:
        download(nodes, at, 5)
    assert caught.value.http_status == 500
    assert sum(nodes.slept) == pytest.approx(5)


def test_no_timeout() -> None:
    assert (
        download(Nodes(*[Reply(500, CONFLICT)] * 100, download_responder(PAGE)), None, None) == PAGE
    )


@pytest.mark.parametrize("refusal", FORWARDED)
def test_refusal_without_a_reason_is_not_retried_forever(refusal: bytes) -> None:
    with pytest.raises(OperationalError, match=r"leader's log.*after 60 s"):
        download(Nodes(*[Reply(500, refusal)] * 100), None, None)


def test_other_failures_are_not_retried() -> None:
    nodes = Nodes(Reply(500, b"pre-backup snapshot failed: no space left on device"))
    with pytest.raises(OperationalError, match="no space left") as caught:
        download(nodes, None, 5)
    assert nodes.slept == []
    assert "Recover from" not in str(caught.value)


@pytest.mark.parametrize("at", TARGETS)
@pytest.mark.parametrize("timeout", [5, 60])
def test_timeout_that_is_shorter_than_the_wait_of_the_node(timeout: float, at: str | None) -> None:
    silence = ResponseLost(f"no response within {timeout} s", timed_out=True)
    with pytest.raises(OperationalError) as caught:
        download(Nodes(*[silence] * 3), at, timeout)
    assert ("another backup is running" in str(caught.value)) == (timeout == 5)
    assert "Recover from a statement that does not end" in str(caught.value)
