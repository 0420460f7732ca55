"""In a large database, `verify` reads only the rows that differ between the nodes' backups."""

import errno
import json
import os
import tempfile
from collections.abc import Callable
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from pyrqlite._cli import main
from pyrqlite._transport.sans_io import Request, Response
from pyrqlite.node import Node
from tests.unit.admin.verify.fake import FakeCluster, FakeNode, summarize_rows

TABLES = """
CREATE TABLE t (id INTEGER PRIMARY KEY, a);
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20000)
INSERT INTO t SELECT i, 0 FROM n;
CREATE TABLE w (id PRIMARY KEY, a) WITHOUT ROWID; INSERT INTO w VALUES (1, 1);
CREATE TABLE log (a); INSERT INTO log VALUES (1), (2);
"""


class ClusterWithBackups(FakeCluster):
    """Also serves backups. `before_backup` may return other bytes to send, or an HTTP status."""

    def __init__(self) -> None:
        super().__init__(TABLES)
        self.backups: list[str] = []
        self.query_bytes = 0
        self.before_backup: Callable[[FakeNode], bytes | int | None] = lambda node: None

    def send(self, node: Node, request: Request) -> Response:
        if request.download is None:
            response = super().send(node, request)
            self.query_bytes += len(response.body)
            return response

        fake = next(member for member in self.nodes if member.name == node.host)
        self.backups.append(fake.name)
        answer = self.before_backup(fake)
        if isinstance(answer, int):
            return Response(answer, {}, b"", node)

        request.download.begin(None)
        request.download.write(answer or fake.database.serialize("main"))
        return Response(200, {}, b"", node)


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ClusterWithBackups:
    monkeypatch.setattr("pyrqlite.admin._verify.backups._MIN_BYTES", 0)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    return ClusterWithBackups()


def test_only_suspects_are_read(
    cluster: ClusterWithBackups, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyrqlite.admin._verify.table_chunks._MAX_ROWS", 2)
    cluster[2].script("UPDATE t SET a = 0.0 WHERE id = 7; DELETE FROM t WHERE id = 2000")
    cluster[3].script("INSERT INTO t VALUES (0, 0); UPDATE w SET a = 1.0")
    cluster[3].script("UPDATE log SET rowid = rowid + 10")
    report = cluster.verify()

    assert summarize_rows(report, "t") == {
        "(0,)": "n3 extra",
        "(7,)": "n2 changed a",
        "(2000,)": "n2 missing",
    }
    assert summarize_rows(report, "w") == {"(1,)": "n3 changed a"}
    assert summarize_rows(report, "log") == {}
    assert [table.rows for table in report.tables] == [2, 20000, 1]
    assert cluster.backups == ["n1", "n2", "n3", "n1"]
    assert cluster.query_bytes < 50_000  # one copy of the rows takes about 200,000


def test_writes_between_backups_are_no_difference(cluster: ClusterWithBackups) -> None:
    def write(node: FakeNode) -> None:
        cluster.write("UPDATE t SET a = a + 1 WHERE id = 1", "INSERT INTO log VALUES (3)")

    cluster.before_backup = write
    assert cluster.verify().equal


def test_a_write_cannot_hide_a_difference(cluster: ClusterWithBackups) -> None:
    def write(node: FakeNode) -> None:
        if node.name == "n3":
            cluster.write("UPDATE t SET a = a + 1 WHERE id = 1")

    cluster[3].script("UPDATE t SET a = -1 WHERE id = 1")
    cluster.before_backup = write
    assert summarize_rows(cluster.verify(), "t") == {"(1,)": "n3 changed a"}


@pytest.mark.parametrize("fault", ["stale", "denied", "no space", "disk fills"])
def test_rows_are_read_if_backups_are_unusable(
    fault: str, cluster: ClusterWithBackups, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stale = cluster[2].database.serialize("main")
    cluster[2].script("UPDATE t SET a = 1 WHERE id = 7")

    def fail(*arguments: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    def before_backup(node: FakeNode) -> bytes | int | None:
        if node.name != "n2":
            return None
        if fault == "disk fills":
            monkeypatch.setattr("pyrqlite.admin._backup.backup_target._write", fail)
        return 401 if fault == "denied" else stale

    cluster.before_backup = before_backup
    if fault == "no space":
        monkeypatch.setattr("shutil.disk_usage", lambda path: SimpleNamespace(free=1000))

    assert summarize_rows(cluster.verify(), "t") == {"(7,)": "n2 changed a"}
    assert bool(cluster.backups) == (fault != "no space")
    assert list(tmp_path.iterdir()) == []


def test_wait_for_another_backup_is_not_repeated(
    cluster: ClusterWithBackups, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = cluster.send

    def refuse_backups(node: Node, request: Request) -> Response:
        if request.download is None:
            return send(node, request)
        cluster.backups.append(node.host)
        return Response(500, {}, b"CAS conflict", node)

    # Each wait reaches its timeout with the first refusal.
    clock = SimpleNamespace(monotonic=count(0, 1_000_000).__next__)
    monkeypatch.setattr("pyrqlite._database.delivery.backup_request.time", clock)
    monkeypatch.setattr(cluster, "send", refuse_backups)

    assert cluster.verify().equal
    assert cluster.backups == ["n1"]


def test_copies_are_private_and_removed_after_ctrl_c(
    cluster: ClusterWithBackups, tmp_path: Path
) -> None:
    modes: list[int] = []

    def interrupt(node: FakeNode) -> None:
        if node.name == "n3":
            modes.extend(folder.stat().st_mode & 0o777 for folder in tmp_path.iterdir())
            raise KeyboardInterrupt

    cluster.before_backup = interrupt
    with pytest.raises(KeyboardInterrupt):
        cluster.verify()

    assert modes == [0o700, 0o700] or os.name == "nt"
    assert list(tmp_path.iterdir()) == []
    assert cluster[1].rows("SELECT name FROM sqlite_schema WHERE name GLOB '*verify*'") == []


def test_named_tables_need_no_backup(cluster: ClusterWithBackups) -> None:
    assert cluster.verify("w").equal
    assert cluster.backups == []


@pytest.mark.parametrize("is_terminal", [True, False])
def test_progress_only_on_a_terminal(
    is_terminal: bool,
    cluster: ClusterWithBackups,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("sys.stderr.isatty", lambda: is_terminal)
    assert cluster.verify().equal
    assert capsys.readouterr() == ("", "")

    with cluster.connected():
        assert main(["verify", "http://n1:4001", "--json"]) == 0
    printed = capsys.readouterr()
    assert json.loads(printed.out)["equal"]
    assert ("Downloading a backup of n2" in printed.err) == is_terminal
    assert ("Comparing rows" in printed.err) == is_terminal


def test_writes_wait_as_long_as_a_lagging_node_may(
    cluster: ClusterWithBackups, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a restore, the leader has no quorum until a follower has received its snapshot."""
    timeouts = set()
    send = cluster.send

    def record_timeout(node: Node, request: Request) -> Response:
        if request.path == "/db/execute":
            timeouts.add(request.timeout)
        return send(node, request)

    monkeypatch.setattr(cluster, "send", record_timeout)

    assert cluster.verify(wait=3600).equal
    assert timeouts == {3600}
