"""Follow the advice to change rqlited's flags, and compare the rows on every node."""

import re
import shlex
import subprocess
from contextlib import closing
from dataclasses import replace
from importlib import import_module
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite.admin import verify
from tests.support.advice import (
    BOOKS,
    LIBRARY,
    REPLACE_AUTHOR,
    assert_library_is_intact,
    assert_rows,
    cascading_writer,
    change_flags,
    connect,
    procedure,
    remedy,
    replace_node,
    restart_nodes,
    run_command,
)
from tests.support.node_contents import execute, rows, snapshot, wait_for_replication
from tests.support.pages import DOCS, assert_succeeds, blocks, run_in_shell
from tests.support.rqlited import (
    NodeOptions,
    RqlitedCluster,
    RqlitedNode,
    running_cluster,
)
from tests.support.secured import guide_users, running_secured_cluster, systemd_nodes
from tests.support.servers import ClusterFactory

pytestmark = [pytest.mark.slow, pytest.mark.cluster]

WITHOUT_FK = NodeOptions(raft_timeout="1s")
WITH_FK = replace(WITHOUT_FK, foreign_keys=True)


def test_add_fk_to_one_node(
    cluster_factory: ClusterFactory, rqlited_binary: Path, tmp_path: Path
) -> None:
    cluster = cluster_factory(1, WITHOUT_FK)
    with connect(cluster) as connection:
        connection.executescript(LIBRARY)
        connection.execute(REPLACE_AUTHOR)

    change_flags(cluster, WITH_FK, kill=True)

    (tmp_path / "new").mkdir()
    node = RqlitedNode(
        rqlited_binary, tmp_path / "new", WITH_FK, join=[cluster.leader().raft_address]
    )
    try:
        node.start()
        node.wait_ready()
        assert_library_is_intact(RqlitedCluster((*cluster.nodes, node)))
    finally:
        node.kill()


@pytest.mark.parametrize("client_certificates", [False, True])
def test_add_fk_with_tls_and_users(
    rqlited_binary: Path, tmp_path: Path, client_certificates: bool
) -> None:
    [password] = [user.password for user in guide_users() if user.username == "admin"]
    advice = (DOCS / "deploy.md").read_text().split("### Commands")[1].split("\n##")[0]
    [url] = re.findall(r"`'(https://.*?)'`", advice)
    curl_options, curl_certificate = re.findall(r"`(--.*?)`", advice)
    if client_certificates:
        url += re.findall(r"`(&.*?)`", advice)[0]
        curl_options += f" {curl_certificate}"

    with running_secured_cluster(
        rqlited_binary, tmp_path, foreign_keys=False, client_certificates=client_certificates
    ) as cluster:
        with closing(pyrqlite.connect(cluster.url(), autocommit=True)) as connection:
            connection.executescript(LIBRARY)
            connection.execute(REPLACE_AUTHOR)

        def secured(command: str) -> str:
            for number, node in enumerate(cluster.nodes, 1):
                address = f"https://{node.http_address}"
                if command.startswith("pyrqlite "):
                    address = shlex.quote(url.replace("10.0.0.1:4001", node.http_address))
                command = command.replace(f"http://10.0.0.{number}:4001", address)
            return command.replace("curl ", f"curl {curl_options} ")

        # After a snapshot, the command fails, and prints a write that works with this login.
        snapshot = secured("pyrqlite snapshot http://10.0.0.1:4001 --trailing-logs 1")
        wait_for_replication(cluster)
        assert cluster.nodes[0].send("GET", "/db/backup?noleader").status == 200
        failure = run_in_shell(snapshot, password)
        assert failure.returncode == 1
        assert "not shortened" in failure.stderr
        assert password not in failure.stderr
        assert_succeeds(failure.stderr.splitlines()[-1], password)
        assert_succeeds(snapshot, password)

        for line in procedure().splitlines():
            if line.startswith(("pyrqlite ", "curl ")):
                assert_succeeds(secured(line), password)
            elif "Restart the nodes" in line:
                for node in cluster.nodes:
                    node.kill()
                    node.options = replace(node.options, foreign_keys=True)
                    cluster.start_again(node)

        cluster.add_node("-fk")
        assert_library_is_intact(cluster)


def test_remove_fk(cluster_factory: ClusterFactory) -> None:
    cluster = cluster_factory(3, WITH_FK)
    with connect(cluster) as connection:
        connection.executescript(LIBRARY)
        connection.execute("DELETE FROM author WHERE id = 1")

    change_flags(cluster, WITHOUT_FK, kill=True)
    replace_node(cluster, cluster.followers()[0])

    assert_rows(cluster, "SELECT * FROM book", BOOKS[1:])


def test_backup_repairs_a_replay_with_fk(cluster_factory: ClusterFactory) -> None:
    cluster = cluster_factory(3, WITHOUT_FK)
    execute(cluster, LIBRARY, REPLACE_AUTHOR)  # only another program's writes depend on the flag
    with connect(cluster, foreign_keys=False) as connection:
        connection.execute("INSERT INTO book VALUES (30, 2)")
    run_command(f"pyrqlite backup {cluster.leader().url} backup.db")
    snapshot(cluster.leader())

    # Without a snapshot, the REPLACE cascades. Valid writes must survive the replay.
    follower = cluster.followers()[0]
    restart_nodes(cluster, WITH_FK, kill=True)
    assert not verify(cluster.leader().url).equal
    assert rows(follower, "SELECT id FROM book") == [(20,), (30,)]

    run_command(f"pyrqlite load {cluster.leader().url} backup.db --yes")
    assert_rows(cluster, "SELECT id FROM book", [(10,), (20,), (30,)])


def test_add_an_extension(cluster_factory: ClusterFactory) -> None:
    [extension] = Path(import_module("sqlite_vec").loadable_path()).parent.glob("vec0.*")
    cluster = cluster_factory(3, WITH_FK)
    with connect(cluster) as connection:
        connection.executescript(LIBRARY)
        with pytest.raises(pyrqlite.DatabaseError, match="no such function"):
            connection.execute("DELETE FROM author WHERE id = vec_length('[0.5]')")

    options = replace(WITH_FK, extra=("-extensions-path", str(extension)))
    change_flags(cluster, options, kill=True)
    replace_node(cluster, cluster.followers()[0])

    assert_library_is_intact(cluster)


def test_flags_differ_and_the_leader_has_lost_rows(rqlited_binary: Path, tmp_path: Path) -> None:
    with running_cluster(
        rqlited_binary, tmp_path, 3, WITHOUT_FK, per_node={0: ("-fk",)}
    ) as cluster:
        damaged, intact, _ = cluster.nodes
        execute(cluster, LIBRARY, REPLACE_AUTHOR)  # as another program
        assert not verify(damaged.url).equal
        assert rows(damaged, "SELECT * FROM book") == BOOKS[1:]
        assert "the flags of an intact node" in remedy(cluster, "foreign-keys")

        if cluster.leader() is damaged:
            run_command(f"pyrqlite step-down {damaged.url} --to {intact.raft_address}")
        report = str(verify(cluster.leader().url))
        for command in re.findall(r"^    ((?:pyrqlite|curl) .*)", report, re.MULTILINE):
            if command.startswith("curl"):
                subprocess.run(command, shell=True, check=True)
            else:
                run_command(command)

        damaged.options = intact.options
        replace_node(cluster, damaged)

        assert_library_is_intact(cluster)


@pytest.mark.before(10, 11, reason="newer servers send their VACUUM through the log")
def test_turn_off_automatic_vacuum(cluster_factory: ClusterFactory, tmp_path: Path) -> None:
    cluster = cluster_factory(3, replace(WITH_FK, extra=("-auto-vacuum-int=1s",)))
    with connect(cluster) as connection:
        connection.executescript(LIBRARY)
    assert "without -auto-vacuum-int" in remedy(cluster, "vacuum")

    with cascading_writer(cluster, tmp_path):
        restart_nodes(cluster, WITH_FK, kill=False)

    assert_library_is_intact(cluster)


def test_read_only_node_matches_the_example_cluster(rqlited_binary: Path, tmp_path: Path) -> None:
    [read_only] = blocks(DOCS / "cluster.md", "bash")
    flags = {}
    for number, command in enumerate([*systemd_nodes(), read_only]):
        flags[number] = tuple({"-fk", "-raft-non-voter"}.intersection(command.split()))

    with running_cluster(rqlited_binary, tmp_path, 4, WITHOUT_FK, per_node=flags) as cluster:
        with cascading_writer(cluster, tmp_path), connect(cluster) as connection:
            connection.executescript(LIBRARY)

        assert_library_is_intact(cluster)
