"""A backup of one node warns if that node may not have replayed its Raft log."""

import io
import json

import pytest

from pyrqlite._runtime.logging import emit_pending_records
from pyrqlite._transport.sans_io import ResponseLost
from pyrqlite.admin._backup.backup_and_load import BackupFormat, backup
from tests.support.canned_nodes import CannedReply, Nodes, Reply, session
from tests.unit.admin.downloads import PAGE, download_responder

DENIED = Reply(401)
READY = Reply(200, b"[+]node ok\n[+]leader ok")
NO_LEADER = Reply(500, b"leader address: leader not found\n")
SILENCE = ResponseLost("no response within 3 s", timed_out=True)


def status(*, commit_index: int = 58, backlog: int = 0, last_entry: str = "12:01") -> Reply:
    """Return the status of a node that started at 12:00."""
    document = {
        "node": {"start_time": "2026-01-02T13:00:00.123456789+01:00"},
        "store": {
            "leader_appended_at_time": f"2026-01-02T{last_entry}:00Z",
            "raft": {"commit_index": commit_index, "fsm_pending": backlog},
        },
    }
    return Reply(200, json.dumps(document).encode())


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("replies", "expected"),
    [
        pytest.param([status()], None, id="healthy"),
        pytest.param([status(backlog=5)], None, id="under load"),
        pytest.param([status(last_entry="11:59")], None, id="replayed"),
        pytest.param([status(commit_index=0)], "no leader since it started", id="restarted"),
        pytest.param([status(backlog=5, last_entry="11:59")], "not yet replayed", id="replaying"),
        pytest.param([SILENCE], "busy with a write", id="stuck"),
        pytest.param([DENIED, READY], None, id="no status permission"),
        pytest.param([DENIED, NO_LEADER], "has no leader", id="no status permission or leader"),
        pytest.param([DENIED, DENIED], None, id="only the backup permission"),
        pytest.param([Reply(200, b"{}"), READY], None, id="unknown status format"),
        pytest.param([Reply(200, b"<html>"), Reply(404)], None, id="proxy"),
    ],
)
def test_warning(
    replies: list[CannedReply], expected: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    file = io.BytesIO()
    nodes = Nodes(*replies, download_responder(PAGE))
    nodes.play(backup(session(), BackupFormat("delete"), file, None, "http://c:1", None))
    emit_pending_records()

    assert file.getvalue() == PAGE
    assert {sent.request.timeout for sent in nodes.sent[:-1]} == {3}
    if expected is None:
        assert caplog.messages == []
    else:
        [message] = caplog.messages
        assert expected in message
