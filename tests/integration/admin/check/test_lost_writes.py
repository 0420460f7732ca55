"""The command that the production checklist runs every minute finds a node that skips writes."""

import sqlite3
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite._cli import main
from pyrqlite.admin import check
from pyrqlite.admin._diagnosis import server_assumptions
from pyrqlite.admin._diagnosis.lost_writes import find_lost_writes
from pyrqlite.admin._diagnosis.survey import take_survey
from tests.support.node_contents import rows, wait_for_replication
from tests.support.servers import ClusterFactory

pytestmark = pytest.mark.cluster


def test_node_that_has_kept_the_database_lock(
    cluster_factory: ClusterFactory,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = cluster_factory()
    leader = cluster.leader()
    damaged = cluster.followers()[0]

    def run_check(flag: str) -> tuple[int, int]:
        """Return the exit status, and the number of new Raft entries."""
        before = leader.status("store.raft.last_log_index")
        status = main(["check", flag, leader.url])
        return status, leader.status("store.raft.last_log_index") - before

    with closing(pyrqlite.connect(leader.url, autocommit=True)) as connection:
        connection.executescript("CREATE TABLE sale (cents)")
        connection.execute("BEGIN IMMEDIATE")
        connection.execute("INSERT INTO sale VALUES (1)")
        connection.commit()
        wait_for_replication(cluster)
        # A write would make rqlited's -auto-backup copy the idle database again.
        assert run_check("--no-probes") == (0, 0)

        # A node that misses such a commit keeps its ticket.
        with closing(sqlite3.connect(damaged.directory / "data" / "db.sqlite")) as file:
            file.executescript("""
                INSERT INTO _pyrqlite_tickets VALUES (1, '*', 1, 0, 0);
                UPDATE _pyrqlite_versions SET n = 1 WHERE name = '='
            """)
        connection.execute("INSERT INTO sale VALUES (2)")

    wait_for_replication(cluster)
    assert rows(damaged, "SELECT cents FROM sale") == [(1,)]

    assert run_check("--read-only") == (0, 0)
    assert run_check("--no-probes") == (1, 2)
    assert f"than others: {damaged.raft_address}." in " ".join(capsys.readouterr().out.split())

    # A server that fails a compatibility check is the most likely one to have skipped writes.
    failing = server_assumptions.Behaviour("new", "It works.", lambda _: False, is_basic=True)
    monkeypatch.setattr(server_assumptions, "BEHAVIOURS", (failing,))
    assert [error.kind for error in check(leader.url).errors] == ["behaviour", "lost"]

    before = damaged.status("store.raft.last_snapshot_index")
    monkeypatch.undo()
    assert main(["prepare-upgrade", leader.url, "--yes"]) == 1
    assert "fewer writes" in capsys.readouterr().out
    assert damaged.status("store.raft.last_snapshot_index") == before


def test_busy_nodes_are_compared_at_one_log_position(cluster_factory: ClusterFactory) -> None:
    """Otherwise, a node that has lost a write could have the same count as the nodes that lag."""
    cluster = cluster_factory()
    leader = cluster.leader()

    with closing(pyrqlite.connect(leader.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE sale (cents)")
        survey = take_survey(connection, wait=30)
        connection.execute("INSERT INTO sale VALUES (1)")
        wait_for_replication(cluster)

        before = leader.status("store.raft.last_log_index")
        assert list(find_lost_writes(survey)) == []
        assert leader.status("store.raft.last_log_index") == before + 2


def test_write_that_misses_the_log_is_only_advice(cluster_factory: ClusterFactory) -> None:
    cluster = cluster_factory()
    leader = cluster.leader()

    with closing(pyrqlite.connect(leader.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE sale (cents)")
        survey = take_survey(connection, wait=30)
        leader.kill()

        survey.wait = 0.5
        [finding] = find_lost_writes(survey)

    assert (finding.kind, finding.is_error) == ("uncounted", False)
