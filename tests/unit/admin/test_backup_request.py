"""A backup asks for a whole copy and waits for a busy node, tested with canned responses."""

import io
from types import SimpleNamespace

import pytest

from pyrqlite import NotSupportedError, OperationalError
from pyrqlite._database.delivery import backup_request
from pyrqlite._database.state.call_options import DEFAULT
from pyrqlite._transport.sans_io import Request, ResponseLost
from pyrqlite.admin._backup import backup_and_load
from pyrqlite.admin._backup.backup_and_load import BackupFormat, backup
from pyrqlite.admin._backup.backup_target import FileDownload
from pyrqlite.node import Node
from tests.support.canned_nodes import Nodes, Reply, session
from tests.unit.admin.downloads import HEALTHY, PAGE, download_responder

CONFLICT = b'CAS conflict: currently held by owner "backup" for 2.3s\n'
FORWARDED = [
    b"EOF\n",
    b"write protobuf bytes: write tcp 10.0.0.2:43790->10.0.0.1:4002: write: broken pipe\n",
]
REFUSALS = [
    b"pre-backup snapshot failed: failed to start snapshot: " + CONFLICT,
    b"pre-backup snapshot failed: snapshot can't complete due to WAL checkpoint failure\n",
    CONFLICT,
    *FORWARDED,
]
TARGETS = [None, "http://c:1"]


def status_replies(at: str | None) -> list[Reply]:
    return [HEALTHY] if at else []


def download(nodes: Nodes, at: str | None, timeout: float | None) -> bytes:
    """Run a backup on a clock that advances only when the driver sleeps."""
    file = io.BytesIO()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(backup_request, "time", SimpleNamespace(monotonic=lambda: sum(nodes.slept)))
        patch.setattr(backup_and_load, "_schema_version", lambda *_: ())
        nodes.run(backup(session(), BackupFormat("delete"), file, None, at, timeout))
    return file.getvalue()


@pytest.mark.parametrize("at", TARGETS)
@pytest.mark.parametrize("refusal", REFUSALS)
def test_backup_requests(refusal: bytes, at: str | None) -> None:
    nodes = Nodes(*status_replies(at), *[Reply(500, refusal)] * 6, download_responder(PAGE))
    assert download(nodes, at, 5) == PAGE
    assert nodes.slept == [0.1, 0.2, 0.4, 0.8, 1, 1]


@pytest.mark.parametrize("at", TARGETS)
@pytest.mark.parametrize("refusal", REFUSALS)
def test_wait_ends_at_the_timeout(refusal: bytes, at: str | None) -> None:
    nodes = Nodes(*status_replies(at), *[Reply(500, refusal)] * 20)
    with pytest.raises(OperationalError, match=r"backup.*after 5 s") as caught:
        download(nodes, at, 5)
    assert caught.value.http_status == 500
    assert sum(nodes.slept) == pytest.approx(5)


@pytest.mark.parametrize(("status", "refusal"), [(400, CONFLICT), (503, FORWARDED[0])])
def test_refusals_of_newer_nodes_are_retried(status: int, refusal: bytes) -> None:
    reply = Reply(status, refusal, {"x-rqlite-version": "v10.11.2"})
    assert download(Nodes(reply, download_responder(PAGE)), None, 5) == PAGE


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
def test_silent_node(at: str | None) -> None:
    silence = ResponseLost("no response within 5 s", timed_out=True)
    with pytest.raises(OperationalError, match="Recover from a statement that does not end"):
        download(Nodes(*[silence] * 3), at, 5)


@pytest.mark.main
@pytest.mark.parametrize("at", TARGETS)
@pytest.mark.parametrize(("timeout", "expected"), [(DEFAULT, 600), (5, 5), (None, None)])
def test_node_has_time_to_copy(at: str | None, timeout: float, expected: float) -> None:
    requests = []

    def respond(node: Node, request: Request) -> Reply:
        requests.append(request)
        return download_responder(PAGE)(node, request)

    download(Nodes(*status_replies(at), respond), at, timeout)
    [request] = requests
    assert request.timeout == expected
    assert request.parameters["fmt"] == "delete"
    assert ("noleader" in request.target) == (at is not None)


def own_file_responder(version: str) -> Nodes:
    def respond(node: Node, request: Request) -> Reply:
        download_responder(PAGE[:18] + b"\2\2" + PAGE[20:])(node, request)
        return Reply(200, b"", {"x-rqlite-version": version})

    return Nodes(respond)


@pytest.mark.main
@pytest.mark.parametrize("version", ["v10.2.7", "unknown"])
def test_node_may_not_ignore_the_format(version: str) -> None:
    with pytest.raises(NotSupportedError, match="half a transaction"):
        download(own_file_responder(version), None, 5)


@pytest.mark.parametrize("size", [1, 19, 42, 512])
def test_header_is_edited_in_chunks_of_any_size(size: int) -> None:
    file = io.BytesIO()
    sink = FileDownload(file, None)
    sink.schema_version = 0x01020304
    sink.begin(None)
    for start in range(0, len(PAGE), size):
        sink.write(PAGE[start : start + size])
    sink.finish()

    assert file.getvalue() == PAGE[:18] + b"\2\2" + PAGE[20:40] + b"\1\2\3\4" + PAGE[44:]
