"""Follow the upgrade guide on three secured nodes under load, from RQLITED_OLD to the usual rqlited."""

import os
import shlex
import shutil
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._plan.binding.system_table_names import VERSIONS, create
from pyrqlite.admin import check
from tests.support.node_contents import execute, rows, wait_for_replication
from tests.support.pages import assert_succeeds, blocks, run_in_shell, section
from tests.support.rqlited import RqlitedNode, version_of
from tests.support.secured import SecuredCluster, running_secured_cluster

pytestmark = [
    pytest.mark.slow,
    pytest.mark.cluster,
    pytest.mark.since(10, 11, 2, reason="an older node skips no PRAGMA"),
]

SCHEMA = """
    CREATE TABLE note (name TEXT PRIMARY KEY);
    CREATE TABLE old_note (name TEXT PRIMARY KEY);
    CREATE VIRTUAL TABLE search USING fts5(name);
    CREATE TRIGGER made AFTER INSERT ON note BEGIN INSERT INTO search VALUES (new.name); END;
"""
# Releases before format 3 began many of their writes with a PRAGMA that newer nodes deny.
OLD_WRITE = "PRAGMA recursive_triggers = OFF; INSERT INTO old_note VALUES ('kept')"


@pytest.fixture
def cluster(rqlited_binary: Path, tmp_path: Path) -> Iterator[SecuredCluster]:
    """Three nodes of the old version, to which an older release has written."""
    old = os.environ.get("RQLITED_OLD")
    if not old or version_of(Path(old)) >= (10, 11, 2):
        pytest.skip("RQLITED_OLD does not name an rqlited before 10.11.2")

    with running_secured_cluster(Path(old), tmp_path, raft_timeout="2s") as started:
        execute(started, create(VERSIONS), SCHEMA, OLD_WRITE)
        yield started


@contextmanager
def application(url: str) -> Iterator[list[str]]:
    """Write in another thread, and yield the acknowledged names. Any error fails the test."""
    names: list[str] = []
    stop = threading.Event()

    def write() -> None:
        with closing(pyrqlite.connect(url, autocommit=True)) as connection:
            for number in count():
                if stop.wait(0.05):
                    return
                if number % 2:
                    connection.execute("BEGIN IMMEDIATE")
                connection.execute("INSERT INTO note VALUES (?)", [f"n{number}"])
                connection.commit()
                names.append(f"n{number}")

    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(write)
        try:
            yield names
        finally:
            stop.set()
        future.result()


def guide_commands(containing: str, cluster: SecuredCluster, program: Path) -> list[str]:
    steps = blocks(section("recover.md", "Upgrade rqlite"), "bash")
    block = next(text for text in steps if containing in text)
    block = block.replace("http://10.0.0.1:4001", shlex.quote(cluster.url("follower", "admin")))
    block = block.replace("before.db", shlex.quote(str(cluster.directory / "before.db")))
    block = block.replace(
        "rqlite-$VERSION-linux-amd64/rqlited", f"{shlex.quote(str(program))} --yes"
    )
    return block.splitlines()


def replace_follower(cluster: SecuredCluster) -> None:
    node = cluster.followers()[0]
    node.kill()
    shutil.rmtree(node.directory / "data")
    node.join = (cluster.leader().raft_address,)
    cluster.start_again(node)


def upgrade(cluster: SecuredCluster, node: RqlitedNode, program: Path, *, kill: bool) -> None:
    if kill:
        node.kill()
    else:
        node.terminate()
    node.binary = program
    cluster.start_again(node)


def test_no_write_is_lost(cluster: SecuredCluster, rqlited_binary: Path) -> None:
    with application(cluster.url()) as names:
        for command in guide_commands("pyrqlite backup", cluster, rqlited_binary):
            assert_succeeds(command)

        for number, node in enumerate(cluster.followers_first()):
            [prepare] = guide_commands("--rqlited", cluster, rqlited_binary)
            assert_succeeds(prepare)
            upgrade(cluster, node, rqlited_binary, kill=number == 0)
        replace_follower(cluster)

        *checks, compare = guide_commands("pyrqlite check", cluster, rqlited_binary)
        for command in checks:
            assert_succeeds(command)
        report = [line.split() for line in run_in_shell(compare).stdout.splitlines()]
        assert ["old_note", "1", "1", "equal"] in report

    wait_for_replication(cluster)
    assert names
    for node in cluster.nodes:
        assert rows(node, "SELECT name FROM old_note") == [("kept",)]
        for table in ("note", "search"):
            assert sorted(rows(node, f"SELECT name FROM {table}")) == sorted(zip(names))


def test_write_is_lost_without_the_command(cluster: SecuredCluster, rqlited_binary: Path) -> None:
    for node in cluster.followers_first():
        upgrade(cluster, node, rqlited_binary, kill=False)
    cluster.wait_ready()
    assert "old-log" in [error.kind for error in check(cluster.url(user="admin")).errors]

    replace_follower(cluster)
    wait_for_replication(cluster)
    assert [] in [rows(node, "SELECT name FROM old_note") for node in cluster.nodes]
