"""`verify` compares real nodes through their backups."""

from types import SimpleNamespace
from typing import Any

import pytest

from pyrqlite.admin import Admin, verify
from tests.integration.admin.verify.nodes import execute
from tests.support.rqlited import RqlitedCluster


def test_four_backups_find_a_difference_and_another_writer(
    empty_cluster: RqlitedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = empty_cluster.leader()
    execute(
        leader,
        "CREATE TABLE t (id INTEGER PRIMARY KEY, a)",
        "CREATE TABLE log (a)",
        "INSERT INTO t VALUES (1, 1), (2, (SELECT file FROM pragma_database_list))",
    )
    nodes = []
    backup = Admin.backup

    def counted_backup(admin: Admin, file: Any, **options: Any) -> int:
        nodes.append(options["node"])
        return backup(admin, file, **options)

    def write(seconds: float) -> None:
        execute(leader, "INSERT INTO log VALUES (1)")

    monkeypatch.setattr(Admin, "backup", counted_backup)
    monkeypatch.setattr("pyrqlite.admin._verify.backups._MIN_BYTES", 0)
    monkeypatch.setattr(
        "pyrqlite.admin._verify.untracked_writes.time", SimpleNamespace(sleep=write)
    )
    monkeypatch.delattr("pyrqlite.admin._verify.untracked_writes._node_rows")
    report = verify(leader.url, watch=1)
    execute(leader, "DROP TABLE t")

    assert {table.name: table.differing for table in report.tables if table.differing} == {"t": 1}
    assert report.untracked == ["log"]
    assert len(nodes) == 4
    assert len(set(nodes)) == 3
