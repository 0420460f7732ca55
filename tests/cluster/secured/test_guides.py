"""The guides' maintenance procedures and permissions work on the secured cluster."""

import shutil
import ssl
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite import sqlite3
from tests.support.io_modes import ASYNCIO, SYNC
from tests.support.rqlited import User, wait_until
from tests.support.secured import SecuredCluster, guide_block, guide_users
from tests.support.writers import Writer, create_table, wait_for_progress

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.slow,
    pytest.mark.parametrize("cluster", ["tls-fk"], indirect=True),
]


@contextmanager
def application(cluster: SecuredCluster, user: str = "app") -> Iterator[list[Writer]]:
    """Run a sync and an asyncio writer during the block. None of their writes may fail."""
    url = cluster.url(user=user)
    with ExitStack() as stack:
        connection = stack.enter_context(closing(pyrqlite.connect(url, autocommit=True)))
        writers = []
        for io_mode in (SYNC, ASYNCIO):
            table = f"{user}-{io_mode.name}"
            create_table(connection, table)
            writers.append(stack.enter_context(Writer(url, table, cluster.directory, io_mode)))

        wait_for_progress(writers)
        yield writers

        wait_for_progress(writers)
        for writer in writers:
            writer.stop_and_check(connection)


def install(source: Path, target: Path) -> None:
    """Replace a file atomically, because running programs may read it."""
    Path(shutil.copy(source, target.with_suffix(".tmp"))).replace(target)


def change_users(
    cluster: SecuredCluster, users: Sequence[User], writers: Sequence[Writer] = ()
) -> None:
    for node in cluster.followers_first():
        node.options = replace(node.options, users=tuple(users))
        cluster.restart_node(node)
        wait_for_progress(writers, 2)


def test_certificate_renewal(cluster: SecuredCluster) -> None:
    folder = cluster.directory
    copies = [cluster.tls.ca, *(node.directory / "cert.pem" for node in cluster.nodes)]
    openssl = guide_block("-newkey")
    cluster.run_command(openssl.replace("key.pem -out cert.pem", "new-key.pem -out new.pem"))
    cluster.run_command(guide_block("old-first.pem"))

    with application(cluster) as writers:
        for copy in copies:
            install(folder / "old-first.pem", copy)
        for node in cluster.followers_first():
            cluster.restart_node(node)
            wait_for_progress(writers, 2)

        # The leader goes first, so that elections happen while the certificates differ.
        for node in reversed(cluster.followers_first()):
            node.terminate()
            install(folder / "new-first.pem", node.directory / "cert.pem")
            install(folder / "new-key.pem", node.directory / "key.pem")
            cluster.start_again(node)
            wait_for_progress(writers, 2)

        for copy in copies:
            install(folder / "new.pem", copy)
        for node in cluster.nodes:
            presented = ssl.get_server_certificate((node.host, node.http_port))
            assert presented == (folder / "new.pem").read_text()
        cluster.leader().kill()


def test_password_rotation(cluster: SecuredCluster) -> None:
    users = {user.username: user for user in guide_users()}
    old_url = cluster.url()

    with application(cluster) as writers:
        users["app2"] = replace(users["app"], username="app2", password="new")
        change_users(cluster, list(users.values()), writers)

    with application(cluster, "app2") as writers:
        del users["app"]
        change_users(cluster, list(users.values()), writers)

    with closing(pyrqlite.connect(old_url)) as old, pytest.raises(pyrqlite.AccessDeniedError):
        old.execute('SELECT * FROM "app-sync"')


def test_read_only_node_joins(cluster: SecuredCluster) -> None:
    cluster.add_node("-raft-non-voter")

    with closing(pyrqlite.connect(cluster.url())) as connection:
        wait_until(
            lambda: any(node.reachable and not node.voter for node in connection.admin.nodes()),
            what="the read-only node is a member",
        )


def test_permissions_to_dump_and_load(cluster: SecuredCluster, tmp_path: Path) -> None:
    dumper = User("dumper", "secret", ("backup",))
    loader = User("loader", "secret", ("load", "backup", "query", "execute", "status", "snapshot"))
    change_users(cluster, [*guide_users(), dumper, loader])

    with closing(sqlite3.connect(cluster.url())) as connection:
        connection.execute("CREATE TABLE star (name TEXT)")
        with pytest.raises(pyrqlite.AccessDeniedError, match="backup permission"):
            list(connection.iterdump())

    file = tmp_path / "stars.db"
    with closing(sqlite3.connect(cluster.url(user="dumper"))) as connection:
        assert "CREATE TABLE star (name TEXT);" in list(connection.iterdump())
        file.write_bytes(connection.serialize())

    url = cluster.url(user="loader")
    command = [sys.executable, "-m", "pyrqlite", "load", "--yes", url, str(file)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    assert "HTTP 401" not in done.stderr
