"""The size limit of `load`, the checks of `boot`, and loads whose outcome is unknown."""

import asyncio
import gzip
import io
import json
import math
import shlex
import shutil
import socket
import sqlite3
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import pyrqlite
import pyrqlite.aio
from pyrqlite._cli import load_steps, main
from pyrqlite._cluster.leader_probe import NodeStatus
from pyrqlite._cluster.node_info import NodeInfo
from pyrqlite._transport.file_transfer import Transfer
from pyrqlite._transport.sans_io import Flow, Request, Response, ResponseLost
from pyrqlite.admin import _node_operations, check
from pyrqlite.admin._backup import backup_and_load, load_source, raft_log
from pyrqlite.node import Node
from rqlite_embedded import EmbeddedServer, Options
from tests.support.clients import Connect
from tests.support.meter import count_requests
from tests.support.rqlited import NodeOptions, User, wait_until
from tests.support.servers import ClusterFactory, NodeFactory, RunningServer

Output = pytest.CaptureFixture[str]
SCRIPT = f"CREATE TABLE photo (data); INSERT INTO photo VALUES ('{'x' * 30_000}');"


@pytest.fixture(autouse=True)
def backups(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "stdin", io.StringIO())
    with closing(sqlite3.connect("app.db")) as database:
        database.executescript(SCRIPT)
    Path("app.db.gz").write_bytes(gzip.compress(Path("app.db").read_bytes()))
    Path("app.sql").write_text(SCRIPT)


@pytest.fixture
def low_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(raft_log, "MAX_LOAD_BYTES", 20_000)


@pytest.fixture
def uploads(monkeypatch: pytest.MonkeyPatch) -> list[Request]:
    """The requests that have sent a file."""
    requests = []
    send = Transfer.send

    def record(self: Transfer, node: Node, request: Request) -> Response:
        if request.upload is not None:
            requests.append(request)
        return send(self, node, request)

    monkeypatch.setattr(Transfer, "send", record)
    return requests


def commands(output: str) -> list[list[str]]:
    lines = [line for line in output.splitlines() if line.startswith("  pyrqlite ")]
    return [shlex.split(line)[1:] for line in lines]


def pretend_members(monkeypatch: pytest.MonkeyPatch, *nodes: NodeInfo) -> None:
    def members(session: object) -> Flow[list[NodeInfo]]:
        yield from ()
        return list(nodes)

    monkeypatch.setattr(raft_log, "members", members)


@pytest.mark.usefixtures("low_limit")
class TestSizeLimit:
    @pytest.mark.parametrize("file", ["app.db", "app.db.gz", "app.sql"])
    def test_command(
        self, server: RunningServer, uploads: list[Request], capsys: Output, file: str
    ) -> None:
        assert main(["load", server.url, file, "--dry-run"]) == 1
        assert main(["load", server.url, file, "--yes"]) == 1
        assert "pyrqlite boot" in capsys.readouterr().err
        assert uploads == []
        assert main(["load", server.url, file, "--yes", "--force"]) == 0

    @pytest.mark.parametrize("file", ["app.db", "app.db.gz", "app.sql"])
    def test_method(
        self,
        server: RunningServer,
        connect_autocommit: Connect,
        uploads: list[Request],
        file: str,
    ) -> None:
        connection = connect_autocommit(server.url, autocommit=True)
        with pytest.raises(pyrqlite.ProgrammingError, match=r"of any size.*force=True"):
            connection.admin.load(file)
        assert uploads == []

        connection.admin.load(file, force=True)
        assert connection.execute("SELECT count(*) FROM photo").fetchall() == [(1,)]

    def test_coroutine(self, server: RunningServer, uploads: list[Request]) -> None:
        async def load(force: bool) -> None:
            connection = await pyrqlite.aio.connect(server.url)
            try:
                await connection.admin.load("app.db", force=force)
            finally:
                await connection.close()

        with pytest.raises(pyrqlite.ProgrammingError, match="force=True"):
            asyncio.run(load(False))
        asyncio.run(load(True))
        assert len(uploads) == 1

    def test_in_process_database_has_no_limit(
        self, capsys: Output, connect_autocommit: Connect
    ) -> None:
        connect_autocommit(":memory:").admin.load("app.db")
        assert main(["load", "file:other.db", "app.db"]) == 0
        assert "warning" not in capsys.readouterr().out

    def test_precedes_the_integrity_check(
        self, server: RunningServer, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(load_source, "check_integrity", lambda *_: pytest.fail("checked"))
        assert main(["load", server.url, "app.db"]) == 1

    def test_standard_input(
        self, server: RunningServer, monkeypatch: pytest.MonkeyPatch, capsys: Output
    ) -> None:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(Path("app.db").read_bytes())))
        assert main(["load", server.url, "-", "--yes"]) == 1
        output = capsys.readouterr().err
        assert "Save it as restore.db" in output
        assert ["boot", server.url, "restore.db", "--yes"] in commands(output)

    def test_nodes_that_are_down_or_advertise_unreachable_addresses(
        self,
        server: RunningServer,
        connect_autocommit: Connect,
        monkeypatch: pytest.MonkeyPatch,
        capsys: Output,
    ) -> None:
        leader = connect_autocommit(server.url).admin.nodes()[0]
        pretend_members(
            monkeypatch,
            NodeInfo("read only", "r:4002", "http://r:4001", False, False, True),
            replace(leader, api_address="http://127.0.0.1:1"),
            NodeInfo("down", "d:4002", None, True, False, False),
        )
        expected = [
            ["load", server.url, "app.db", "--dry-run", "--force"],
            ["remove", server.url, "down", "--yes"],
            ["remove", server.url, "read only", "--yes"],
            ["boot", server.url, "app.db", "--yes"],
            ["verify", server.url, "--wait", "3600"],
        ]
        for command in (["load"], ["boot"], ["boot", "--dry-run"]):
            assert main([*command, server.url, "app.db"]) == 1
            assert commands(capsys.readouterr().err) == expected

    def test_damaged_file_fails_before_a_node_is_removed(
        self,
        server: RunningServer,
        connect_autocommit: Connect,
        monkeypatch: pytest.MonkeyPatch,
        capsys: Output,
    ) -> None:
        leader = connect_autocommit(server.url).admin.nodes()[0]
        follower = NodeInfo("follower", "f:4002", "http://f:4001", True, False, True)
        pretend_members(monkeypatch, leader, follower)
        Path("app.db").write_bytes(Path("app.db").read_bytes()[:25_000])

        assert main(["load", server.url, "app.db"]) == 1
        first = commands(capsys.readouterr().err)[0]
        assert "--dry-run" in first
        assert main(first) == 1
        assert "pyrqlite boot" not in capsys.readouterr().err

    @pytest.mark.cluster
    def test_user_who_cannot_list_the_nodes(
        self, rqlited_factory: NodeFactory, capsys: Output
    ) -> None:
        users = (User("all", "a", ("all",)), User("app", "s3cret", ("load", "query", "execute")))
        node = rqlited_factory(NodeOptions(users=users))
        assert main(["load", f"http://app:s3cret@{node.http_address}", "app.db", "--yes"]) == 1
        output = capsys.readouterr().err
        assert "pyrqlite remove http://app@LEADER_HOST:PORT NODE_ID" in output
        assert "s3cret" not in output


def test_dry_run_of_boot_on_a_single_node(server: RunningServer, uploads: list[Request]) -> None:
    assert main(["boot", server.url, "app.db", "--dry-run"]) == 0
    assert main(["boot", server.url, "app.sql", "--dry-run"]) == 1
    assert uploads == []


@pytest.mark.cluster
def test_dry_run_of_boot_needs_the_permission(rqlited_factory: NodeFactory, capsys: Output) -> None:
    users = (User("all", "a", ("all",)), User("app", "b", ("status", "query", "execute")))
    node = rqlited_factory(NodeOptions(users=users))
    assert main(["boot", f"http://app:b@{node.http_address}", "app.db", "--dry-run"]) == 1
    assert "load permission" in capsys.readouterr().err


@pytest.mark.parametrize("file", ["app.db", "app.sql"])
def test_dry_run_of_load_needs_the_password_and_permission(capsys: Output, file: str) -> None:
    users = [
        {"username": "admin", "password": "a", "perms": ["all"]},
        {"username": "app", "password": "b", "perms": ["query", "execute", "status"]},
    ]
    Path("users.json").write_text(json.dumps(users))

    with EmbeddedServer(None, Options(auth="users.json")) as server:
        for login, status in [("admin:a", 0), ("admin:wrong", 1), ("app:b", 1)]:
            url = server.url.replace("//", f"//{login}@")
            assert main(["load", url, file, "--dry-run"]) == status
            assert ("HTTP 401" in capsys.readouterr().err) is (status == 1)


@pytest.mark.parametrize(
    ("old", "new", "is_faithful"),
    [
        ("NOT NULL", "", False),
        ("WITHOUT ROWID", "", False),
        ("INTEGER PRIMARY KEY", "BIGINT PRIMARY KEY", False),
        ("k0", "k0 TEXT", False),
        ("INTEGER NOT NULL", "bigint not null", True),
    ],
)
def test_copied_backup(
    server: RunningServer, connect_autocommit: Connect, old: str, new: str, is_faithful: bool
) -> None:
    connection = connect_autocommit(server.url)
    connection.execute("CREATE TABLE stock (shop, item, PRIMARY KEY (shop, item))")
    connection.admin.track()
    connection.admin.backup("backup.db")
    with (
        closing(sqlite3.connect("backup.db")) as backup,
        closing(sqlite3.connect("copy.db")) as copy,
    ):
        for statement in backup.iterdump():
            if statement.startswith("CREATE TABLE"):
                copy.execute(statement.replace(old, new))
            else:
                copy.execute(statement)

    if is_faithful:
        connection.admin.load("copy.db")
    else:
        with pytest.raises(pyrqlite.ProgrammingError, match="redefined the driver's tables"):
            connection.admin.load("copy.db")

        connection.admin.boot("copy.db", check=False)
        assert [error.kind for error in check(server.url, probes=False).errors] == ["redefined"]
        assert main(["export", server.url, "clean.db"]) == 0
        assert main(["load", server.url, "clean.db", "--yes"]) == 0

    assert not check(server.url, probes=False).errors


def test_upload_is_not_abandoned_for_a_pause(
    server: RunningServer, connect_autocommit: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = Transfer.send
    transfers: list[Transfer] = []
    limits = []

    def inspect(self: Transfer, node: Node, request: Request) -> Response:
        assert request.watch is None
        transfers.append(self)
        return send(self, node, request)

    def progress(done: int, total: int | None) -> None:
        sock = transfers[0]._sock
        if done == 0 and sock is not None and hasattr(socket, "TCP_USER_TIMEOUT"):
            limits.append(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT))

    monkeypatch.setattr(Transfer, "send", inspect)
    connect_autocommit(server.url).admin.load("app.db", progress=progress)
    assert not any(limits)


@pytest.mark.parametrize("command", ["load", "boot"])
@pytest.mark.parametrize("error", [ResponseLost("timed out"), KeyboardInterrupt()])
def test_pending_load_is_not_reported_as_failed(
    server: RunningServer,
    monkeypatch: pytest.MonkeyPatch,
    capsys: Output,
    command: str,
    error: BaseException,
) -> None:
    send = Transfer.send

    def swallow(self: Transfer, node: Node, request: Request) -> Response:
        if request.upload is None:
            return send(self, node, request)
        request.upload.begin()
        while request.upload.left:
            request.upload.read(request.upload.left)
        raise error

    monkeypatch.setattr(Transfer, "send", swallow)
    assert main([command, server.url, "app.db", "--yes"]) != 0
    output = "".join(capsys.readouterr())
    assert "can still take effect" in output
    assert "stop rqlited" in output
    for misleading in ("DIFFERS", "Nothing was changed", "compare"):
        assert misleading not in output


@pytest.mark.parametrize("is_lost", [False, True])
def test_unconfirmed_boot_fails_although_the_node_has_the_data(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, capsys: Output, is_lost: bool
) -> None:
    send = Transfer.send

    def fail_afterwards(self: Transfer, node: Node, request: Request) -> Response:
        response = send(self, node, request)
        if request.upload is None:
            return response
        if is_lost:
            raise ResponseLost("timed out")
        return Response(503, {}, b"failed to create snapshot", node)

    monkeypatch.setattr(Transfer, "send", fail_afterwards)
    assert main(["boot", server.url, "app.db", "--yes"]) == 1

    output = capsys.readouterr().err
    assert "again before another node joins" in output
    assert ("can still take effect" in output) is is_lost


def test_stalled_writes_name_the_cure(
    server: RunningServer,
    connect_autocommit: Connect,
    monkeypatch: pytest.MonkeyPatch,
    capsys: Output,
) -> None:
    def stall(*_: object) -> None:
        raise pyrqlite.OperationalError("timed out enqueuing operation")

    monkeypatch.setattr(backup_and_load, "invalidate_transactions", stall)
    monkeypatch.setattr(load_steps, "invalidate_transactions", stall)
    with pytest.raises(pyrqlite.OperationalError, match=r"was loaded.*stop rqlited on the leader"):
        connect_autocommit(server.url).admin.load("app.db")
    assert main(["load", server.url, "app.db", "--yes"]) == 1
    assert "stop rqlited on the leader" in capsys.readouterr().err


def test_failed_snapshot_is_a_warning(
    server: RunningServer,
    connect_autocommit: Connect,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    def refuse(*_: Any) -> None:
        raise pyrqlite.OperationalError("busy")

    monkeypatch.setattr(_node_operations, "snapshot", refuse)
    connect_autocommit(server.url).admin.load("app.db")
    assert "may remain in the Raft log (busy)" in caplog.text


def test_small_script_leaves_the_log_alone(
    server: RunningServer, connect_autocommit: Connect
) -> None:
    connection = connect_autocommit(server.url)
    sent = count_requests(connection)
    connection.admin.load("app.sql")

    assert "/snapshot" not in [request.path for request in sent.requests]


@pytest.mark.cluster
@pytest.mark.parametrize(("file", "is_command"), [("app.db", True), ("app.sql", False)])
def test_new_node_gets_a_snapshot_from_any_leader(
    cluster_factory: ClusterFactory,
    connect_autocommit: Connect,
    monkeypatch: pytest.MonkeyPatch,
    file: str,
    is_command: bool,
) -> None:
    monkeypatch.setattr(raft_log, "_MIN_SCRIPT_BYTES", 0)
    cluster = cluster_factory(3, NodeOptions(raft_timeout="1s"))
    url = cluster.followers()[0].url
    if is_command:
        assert main(["load", url, file]) == 0
    else:
        connect_autocommit(url).admin.load(file)

    connect_autocommit(url).admin.step_down()
    replaced = cluster.followers()[0]
    replaced.kill()
    shutil.rmtree(replaced.directory / "data")
    replaced.join = tuple(node.raft_address for node in cluster.nodes if node is not replaced)
    replaced.restart()
    wait_until(
        lambda: replaced.send("GET", "/debug/vars").json["store"]["num_restores"] > 0,
        what="a snapshot on the new node",
    )


@pytest.mark.cluster
@pytest.mark.parametrize("users", [(), (User("app", "secret", ("all",)),)], ids=["open", "locked"])
@pytest.mark.every_case
def test_advertised_address_must_belong_to_the_cluster(
    cluster_factory: ClusterFactory,
    connect_autocommit: Connect,
    users: tuple[User, ...],
) -> None:
    login: dict[str, Any] = {"user": "app", "password": "secret"} if users else {}
    extra = ("-join-as", "app") if users else ()
    options = NodeOptions(raft_timeout="1s", users=users, extra=extra)
    own = cluster_factory(2, options)
    foreign = cluster_factory(1, options).leader()

    connection = connect_autocommit(own.leader().url, **login)
    [follower] = [node for node in connection.admin.nodes() if not node.leader]
    [stranger] = connect_autocommit(foreign.url, **login).admin.nodes()

    address = connection._run(raft_log.find_address(connection._session, follower))
    assert str(address) == own.followers()[0].url

    with pytest.raises(pyrqlite.OperationalError, match="does not respond at an address"):
        connection._run(raft_log.find_address(connection._session, stranger))


@pytest.mark.cluster
def test_log_of_a_node_that_lags_after_the_load_is_truncated(
    cluster_factory: ClusterFactory,
    connect_autocommit: Connect,
    monkeypatch: pytest.MonkeyPatch,
    uploads: list[Request],
    caplog: pytest.LogCaptureFixture,
) -> None:
    cluster = cluster_factory(2, NodeOptions(raft_timeout="1s"))
    connection = connect_autocommit(cluster.leader().url)
    connection._session.cluster.next_update = math.inf
    is_same_cluster = NodeStatus.is_same_cluster

    def lags_after_upload(status: NodeStatus, other: NodeStatus) -> bool:
        if uploads and status != other:
            return False
        return is_same_cluster(status, other)

    monkeypatch.setattr(NodeStatus, "is_same_cluster", lags_after_upload)
    connection.admin.load("app.db")

    assert uploads
    assert "may remain in the Raft log" not in caplog.text
