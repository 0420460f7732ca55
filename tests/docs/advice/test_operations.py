"""Follow the advice to stop, restart or replace processes, and compare the rows on every node."""

import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite.local_cluster import LocalCluster
from tests.support.advice import (
    BOOKS,
    LIBRARY,
    assert_library_is_intact,
    assert_rows,
    cascading_writer,
    connect,
    run_command,
)
from tests.support.node_contents import execute, rows
from tests.support.rqlited import (
    NodeOptions,
    RqlitedCluster,
    RqlitedNode,
    TLSFiles,
    running_cluster,
)
from tests.support.secured import guide_block, guide_users
from tests.support.writers import Writer, create_table, wait_for_progress

pytestmark = [pytest.mark.slow, pytest.mark.cluster]

LOCK_HOLDER = """
import sys

import pyrqlite

connection = pyrqlite.connect(sys.argv[1], autocommit=True)
connection.execute("BEGIN IMMEDIATE")
connection.execute("DELETE FROM author")
print("locked", flush=True)
sys.stdin.read()
"""


def restart_after_an_election(cluster: RqlitedCluster, node: RqlitedNode) -> None:
    node.terminate()
    cluster.leader()

    node.restart()
    cluster.wait_ready()


def test_stop_the_lock_holder(cluster: RqlitedCluster, tmp_path: Path) -> None:
    command = [sys.executable, "-c", LOCK_HOLDER, cluster.leader().url]

    with (
        cascading_writer(cluster, tmp_path),
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder,
    ):
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"locked\n"
        holder.terminate()
        holder.wait()

    assert_library_is_intact(cluster)


def test_repeat_an_interrupted_load(cluster: RqlitedCluster, tmp_path: Path) -> None:
    execute(cluster, "DELETE FROM author WHERE id = 1")
    leader = cluster.leader()

    # Without its followers, the leader receives the file but cannot confirm the load.
    try:
        for follower in cluster.followers():
            follower.suspend()
        with pytest.raises(TimeoutError):
            leader.send("POST", "/db/load", Path("library.db").read_bytes(), timeout=0.2)
    finally:
        cluster.revive()

    restart_after_an_election(cluster, leader)
    run_command(f"pyrqlite load {leader.url} library.db --yes")

    # This is the remedy for a stall. Replaying the loads must not discard later writes.
    with cascading_writer(cluster, tmp_path):
        restart_after_an_election(cluster, cluster.leader())

    assert_library_is_intact(cluster)


def test_add_tls_and_users(rqlited_binary: Path, tmp_path: Path) -> None:
    """The writer's `http` URL stops working, but its acknowledged writes are kept."""
    command = guide_block("-newkey").replace("10.0.0.1", "127.0.0.1")
    subprocess.run(["bash", "-ec", command], check=True)

    plain = NodeOptions(foreign_keys=True, raft_timeout="1s")
    tls = TLSFiles(cert=Path("cert.pem"), key=Path("key.pem"), ca=Path("cert.pem"))
    flags = "-join-as node -node-cert cert.pem -node-key key.pem -node-ca-cert cert.pem"
    secured = replace(plain, users=guide_users(), tls=tls, extra=tuple(flags.split()))

    with running_cluster(rqlited_binary, tmp_path, 3, plain) as cluster:
        with connect(cluster) as connection:
            connection.executescript(LIBRARY)
            connection.execute("DELETE FROM author WHERE id = 1")
            create_table(connection, "visit")

        nodes = [*cluster.followers(), cluster.leader()]
        with Writer(cluster.leader().url, "visit", tmp_path) as writer:
            writer.wait_for_writes(2)
            for node in nodes:
                node.terminate()
                node.options = secured
                node.join = ()
                node.restart()

                if node is nodes[0]:  # the other two are still a majority
                    wait_for_progress([writer], 2)

        cluster.wait_ready()
        assert_rows(cluster, "SELECT * FROM book", BOOKS[1:])

        acknowledged = len(writer.log.read_text().splitlines())
        [(stored,)] = rows(cluster.leader(), "SELECT count(*) FROM visit")
        assert stored in (acknowledged, acknowledged + 1)
        assert_rows(cluster, "SELECT number FROM visit", [(number,) for number in range(stored)])


@pytest.mark.usefixtures("rqlited_binary")
def test_change_the_flags_of_a_local_cluster(tmp_path: Path) -> None:
    """The new cluster has every write only if the application stops before the export."""
    with LocalCluster() as old, closing(pyrqlite.connect(old.url, autocommit=True)) as connection:
        connection.executescript(LIBRARY)
        connection.execute("REPLACE INTO author VALUES (1, 'ann')")
        create_table(connection, "visit")

        with Writer(old.url, "visit", tmp_path) as writer:
            writer.wait_for_writes(2)
            run_command(f"pyrqlite export {old.url} running.db")
            wait_for_progress([writer], 2)
            writer.stop_and_check(connection)

        run_command(f"pyrqlite export {old.url} stopped.db")

    visits = {}
    with LocalCluster(flags=["-fk"]) as new:
        for file in ("running.db", "stopped.db"):
            run_command(f"pyrqlite load {new.url} {file} --yes")
            run_command(f"pyrqlite verify {new.url} --watch 0")

            with closing(pyrqlite.connect(new.url, autocommit=True)) as connection:
                assert connection.execute("SELECT * FROM book").fetchall() == BOOKS
                visits[file] = connection.execute("SELECT * FROM visit").fetchall()

    assert len(visits["running.db"]) < len(writer.writes())
    assert len(visits["stopped.db"]) == len(writer.writes())
