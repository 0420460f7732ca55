"""Recipes that restart or replace nodes."""

import shutil
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._cli import main
from tests.support.advice import change_flags, replace_node
from tests.support.awkward_database import assert_nodes_have
from tests.support.node_contents import execute, rows, wait_for_replication
from tests.support.pages import blocks, commands, follow, section
from tests.support.rqlited import NodeOptions, RqlitedCluster
from tests.support.servers import ClusterFactory

pytestmark = [pytest.mark.slow, pytest.mark.cluster]

WITHOUT_FK = NodeOptions(raft_timeout="1s")
WITH_FK = replace(WITHOUT_FK, foreign_keys=True)
FUTURE = 5 * 10**15  # in microseconds: the year 2128
IS_AHEAD = f"SELECT max(n) >= {FUTURE} FROM _pyrqlite_versions WHERE name IN ('', 'watermark')"


def load(cluster: RqlitedCluster, original: Path, *writes: str) -> None:
    assert main(["load", cluster.leader().url, str(original)]) == 0
    with closing(pyrqlite.connect(cluster.leader().url, autocommit=True)) as connection:
        for sql in writes:
            connection.execute(sql)


def test_repair_a_node(cluster_factory: ClusterFactory, original: Path) -> None:
    cluster = cluster_factory(3, WITH_FK)
    load(cluster, original)
    damaged = cluster.followers()[0]
    is_damaged = f"(SELECT file FROM pragma_database_list) GLOB '{damaged.directory}/*'"
    execute(cluster, f"UPDATE note SET rowid = 90 WHERE title = 'd' AND {is_damaged}")
    wait_for_replication(cluster)
    assert rows(damaged, "SELECT rowid FROM note WHERE title = 'd'") == [(90,)]

    _, repair = blocks(section("recover.md", "Repair a node"), "bash")
    for command in repair.replace(" n2 ", f" {damaged.raft_address} ").splitlines():
        follow(command, cluster.leader().url)
    replace_node(cluster, damaged)

    assert_nodes_have(cluster.urls, original)


# For a large database, `verify` downloads backups.
@pytest.mark.parametrize(("kill", "size"), [(False, 0), (True, 0), (True, 5_000_000)])
def test_add_fk(cluster_factory: ClusterFactory, original: Path, kill: bool, size: int) -> None:
    cluster = cluster_factory(3, WITHOUT_FK)
    photo = f"UPDATE customer SET photo = zeroblob({size}) WHERE id = 5"
    # With foreign keys, this statement would delete the customer's sale.
    load(cluster, original, photo, "REPLACE INTO customer SELECT * FROM customer WHERE id = 2")

    change_flags(cluster, WITH_FK, kill=kill)
    replace_node(cluster, cluster.followers()[0])

    assert_nodes_have(cluster.urls, original, [photo])


def test_new_cluster_from_the_files_of_a_node_that_has_exited(
    cluster_factory: ClusterFactory, original: Path, tmp_path: Path
) -> None:
    stopped = cluster_factory(1, WITH_FK)
    last_write = "UPDATE customer SET name = 'only in the WAL' WHERE id = 2"
    load(stopped, original, last_write)
    stopped.stop()  # a killed node leaves the same files

    folder = tmp_path / "rescued"
    folder.mkdir()
    for name in ("db.sqlite", "db.sqlite-wal"):
        shutil.copy(stopped.nodes[0].directory / "data" / name, folder)

    cluster = cluster_factory(3, WITH_FK)
    for command in blocks(section("recover.md", "If every node exits"), "console"):
        follow(f"cd {folder} && {command}", cluster.leader().url)

    assert_nodes_have(cluster.urls, original, [last_write])


def test_reset_the_version_clock(cluster_factory: ClusterFactory, original: Path) -> None:
    cluster = cluster_factory(1, WITH_FK)
    load(cluster, original, "UPDATE customer SET name = name WHERE id = -1")
    execute(cluster, f"UPDATE _pyrqlite_versions SET n = {FUTURE} WHERE name IN ('', 'watermark')")
    assert rows(cluster.leader(), IS_AHEAD) == [(1,)]

    [export] = commands(section("recover.md", "Recover from a write with a future date"))
    follow(export, cluster.leader().url)
    steps = commands(section("backups.md", "Restore a database of any size"))
    [boot] = [command for command in steps if command.startswith("pyrqlite boot")]
    follow(boot.replace("backup.db", "clean.db"), cluster.leader().url)

    assert_nodes_have(cluster.urls, original)
    assert rows(cluster.leader(), IS_AHEAD) == [(0,)]
