"""`pyrqlite prepare-upgrade` changes nothing unless every step before has passed."""

import io
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import BinaryIO

import pytest

import pyrqlite
from pyrqlite._cli import main, rehearsal
from pyrqlite._cli.rehearsal import changed_indexes
from pyrqlite._database.system_tables import stored_format
from pyrqlite._plan.binding.system_table_names import VERSIONS, create
from pyrqlite.admin import Admin, check
from pyrqlite.admin._backup import log_reset
from tests.integration.admin.staged import kinds
from tests.support.node_contents import execute, post, rows
from tests.support.rqlited import NodeOptions, RqlitedNode, User
from tests.support.servers import ClusterFactory, NodeFactory

pytestmark = pytest.mark.rqlited
Capture = pytest.CaptureFixture[str]
OLD_DATABASE = [create(VERSIONS), "CREATE TABLE post (id INTEGER PRIMARY KEY, body)"]
SEARCH = "CREATE VIRTUAL TABLE search USING fts5(body, content=post, content_rowid=id)"
PERMISSIONS = ("query", "execute", "status", "snapshot", "backup")


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture
def node(rqlited_factory: NodeFactory) -> RqlitedNode:
    """A node whose database has format 1."""
    started = rqlited_factory()
    post(started, "/db/execute", OLD_DATABASE)
    return started


def is_unchanged(node: RqlitedNode) -> bool:
    return rows(node, "SELECT 1 FROM sqlite_schema WHERE name GLOB '_pyrqlite_format*'") == []


def test_asks_once(node: RqlitedNode, monkeypatch: pytest.MonkeyPatch, capsys: Capture) -> None:
    command = ["prepare-upgrade", node.url]
    with pytest.raises(SystemExit, match="2"):
        main(command)
    assert "can then only read" in capsys.readouterr().err

    monkeypatch.setattr("sys.stdin", Terminal("n\ny\n"))
    assert main(command) == 1
    assert is_unchanged(node)
    assert "old-log" in kinds(check(node.url, probes=False))

    before = node.status("store.fsm_index")
    assert main(command) == 0
    assert node.status("store.raft.last_snapshot_index") > before
    assert "old-log" not in kinds(check(node.url, probes=False))
    assert main(command) == 0  # a third question would be answered with no


def test_running_older_release_stops_at_once(
    node: RqlitedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(pyrqlite.connect(node.url, autocommit=True)) as old:
        old.execute("INSERT INTO post VALUES (1, 'before')")
        assert run_elsewhere(node.url) == 0

        monkeypatch.setattr(stored_format, "FORMAT", 2)
        with pytest.raises(pyrqlite.NotSupportedError, match="upgrade pyrqlite"):
            old.execute("INSERT INTO post VALUES (2, 'after')")
    assert rows(node, "SELECT body FROM post") == [("before",)]


def run_elsewhere(url: str) -> int:
    """Run the command in a process that shares no schema cache with this one."""
    return subprocess.call([sys.executable, "-m", "pyrqlite", "prepare-upgrade", url, "--yes"])


def test_check_reports_an_interrupted_run(
    node: RqlitedNode, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    def no_snapshot(*_: object) -> Iterator[None]:
        raise pyrqlite.OperationalError("a backup is running")

    with monkeypatch.context() as patch:
        patch.setattr(log_reset, "snapshot", no_snapshot)
        patch.setattr(log_reset, "_NODE_SECONDS", 0)
        assert main(["prepare-upgrade", node.url, "--yes"]) == 1
    assert "not shortened: a backup is running\nDo not restart" in capsys.readouterr().err
    assert "old-log" in kinds(check(node.url, probes=False))

    assert main(["prepare-upgrade", node.url]) == 0
    assert "old-log" not in kinds(check(node.url, probes=False))


def test_stale_index_stops_it(node: RqlitedNode, capsys: Capture) -> None:
    post(node, "/db/execute", ["INSERT INTO post VALUES (1, 'tea')", SEARCH])
    assert main(["prepare-upgrade", node.url, "--yes"]) == 1
    assert "('rebuild')" in capsys.readouterr().out
    assert is_unchanged(node)


@pytest.mark.parametrize("missing", PERMISSIONS)
def test_missing_permission_is_named(
    rqlited_factory: NodeFactory, capsys: Capture, missing: str
) -> None:
    others = tuple(name for name in PERMISSIONS if name != missing)
    users = (
        User("admin", "1", ("all",)),
        User("lacking", "2", others),
        User("operator", "3", PERMISSIONS),
    )
    node = rqlited_factory(NodeOptions(users=users))
    post(node, "/db/execute", [*OLD_DATABASE, SEARCH])

    assert main(["prepare-upgrade", f"http://lacking:2@{node.http_address}", "--yes"]) == 1
    assert f"lacks the {missing} permission" in " ".join("".join(capsys.readouterr()).split())
    assert is_unchanged(node)
    assert main(["prepare-upgrade", f"http://operator:3@{node.http_address}", "--yes"]) == 0


@pytest.mark.slow
def test_failed_rehearsal_stops_it(
    node: RqlitedNode, rqlited_binary: Path, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    monkeypatch.setattr(rehearsal, "_STATEMENTS", ("INSERT INTO unknown VALUES (1)",))
    assert main(["prepare-upgrade", node.url, "--rqlited", str(rqlited_binary), "--yes"]) == 1
    assert "A sample write failed" in capsys.readouterr().out
    assert is_unchanged(node)


@pytest.mark.slow
@pytest.mark.cluster
def test_node_that_is_down_stops_it(cluster_factory: ClusterFactory, capsys: Capture) -> None:
    cluster = cluster_factory()
    execute(cluster, *OLD_DATABASE)
    leader = cluster.leader()
    down = cluster.followers()[0]
    down.kill()

    assert main(["prepare-upgrade", leader.url, "--yes"]) == 1
    assert f"node {down.raft_address} does not respond" in capsys.readouterr().err
    assert is_unchanged(leader)


def test_names_an_index_that_the_new_sqlite_computes_differently(
    node: RqlitedNode, rqlited_binary: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The backup's index is made to differ, and only the scratch node ever sees it."""
    post(
        node,
        "/db/execute",
        [
            "INSERT INTO post VALUES (1, 'Tea')",
            'CREATE INDEX "by case" ON post (lower(body))',
            "CREATE INDEX short ON post (id) WHERE length(body) < 5",
        ],
    )

    def differing_backup(admin: Admin, file: BinaryIO) -> None:
        copy = io.BytesIO()
        backup(admin, copy)
        file.write(copy.getvalue().replace(b"lower(body)", b"upper(body)"))

    backup = Admin.backup
    with closing(pyrqlite.connect(node.url, autocommit=True)) as connection:
        assert changed_indexes(connection, str(rqlited_binary), None) == ([], [])

        monkeypatch.setattr(Admin, "backup", differing_backup)
        assert changed_indexes(connection, str(rqlited_binary), None) == (["by case"], [])
