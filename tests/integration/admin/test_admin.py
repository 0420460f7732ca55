"""The administration API on the embedded server, a single rqlited node and real clusters."""

import asyncio
import gzip
import http.client
import io
import os
import sqlite3
import threading
import tracemalloc
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import requests

from pyrqlite import (
    Connection,
    OperationalError,
    OutcomeUnknownError,
    ProgrammingError,
    UnreachableError,
    aio,
)
from pyrqlite.admin._backup.integrity import SqliteCheck, check_complete, database_size
from tests.support.clients import Connect
from tests.support.guard_inputs import file_that_fails_quick_check
from tests.support.io_modes import ASYNCIO, SYNC, IOMode
from tests.support.rqlited import RqlitedCluster, RqlitedNode, wait_until
from tests.support.servers import NO_RETRY, ClusterFactory, NodeFactory, RunningServer, reset_server

MEGABYTE = 1_000_000


def fill(connection: Connection, rows: int = 300) -> str:
    """Create a table with about 1 kB per row, and return its `summary`."""
    connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a BLOB)")
    connection.executemany(
        "INSERT INTO t (a) VALUES (?)", [(os.urandom(1000),) for _ in range(rows)]
    )
    return summary(connection)


def create_large_file(file: Path, megabytes: int = 10) -> Path:
    """Create a database file of the given size, with the same table as `fill`."""
    database = sqlite3.connect(file)
    database.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a BLOB)")
    database.executemany(
        "INSERT INTO t (a) VALUES (?)", ((os.urandom(MEGABYTE),) for _ in range(megabytes))
    )
    database.commit()
    database.close()
    return file


def summary(connection: Connection) -> str:
    (text,) = connection.execute(
        "SELECT count(*) || ' ' || total(id) || group_concat(hex(substr(a, 1, 4)), '') FROM t",
        level="strong",
    ).fetchone()
    return str(text)


def names(folder: Path) -> list[str]:
    return sorted(path.name for path in folder.iterdir())


@pytest.fixture(params=["urllib3", "requests", "asyncio", "in process", "in a thread"])
def any_transport(
    request: pytest.FixtureRequest, connect_autocommit: Connect
) -> Iterator[Connection]:
    """A connection to rqlited through each transport, or to an in-process embedded server."""
    io_mode = ASYNCIO if request.param in ("asyncio", "in a thread") else SYNC
    if request.param.startswith("in "):
        yield connect_autocommit(":memory:", io_mode=io_mode)
        return
    node: RqlitedNode = request.getfixturevalue("rqlited_node")
    reset_server(node.url)
    with requests.Session() as session:
        options = {"session": session} if request.param == "requests" else {}
        yield connect_autocommit(node.url, io_mode=io_mode, **options)


class TestNodes:
    def test_single_node_status(
        self, server: RunningServer, connect_autocommit: Connect, io_mode: IOMode
    ) -> None:
        admin = connect_autocommit(server.url, io_mode=io_mode).admin
        (node,) = admin.nodes()
        assert (node.api_address, node.leader, node.voter, node.reachable) == (
            server.url,
            True,
            True,
            True,
        )
        assert node.time is not None
        assert admin.leader().id == node.id
        assert admin.status()["store"]["node_id"] == node.id
        assert admin.status("store.raft.state", node=node) == "Leader"
        assert admin.status("no.such.thing") == {}
        assert admin.ready()
        assert admin.ready(sync=True, node=server.url).checks[0] == "[+]node ok"

    def test_step_down_without_another_voter(
        self, server: RunningServer, connect_autocommit: Connect
    ) -> None:
        admin = connect_autocommit(server.url).admin
        with pytest.raises(OperationalError, match="no other voter"):
            admin.step_down()
        with pytest.raises(ProgrammingError, match="already"):
            admin.step_down(admin.leader().id)
        with pytest.raises(ProgrammingError, match="'nobody'"):
            admin.step_down("nobody")

    def test_remove_unknown_node(self, server: RunningServer, connect_autocommit: Connect) -> None:
        admin = connect_autocommit(server.url).admin
        with pytest.raises(ProgrammingError, match=f"valid ids are {admin.leader().id}"):
            admin.remove_node("nobody")

    def test_snapshot(self, server: RunningServer, connect_autocommit: Connect) -> None:
        connection = connect_autocommit(server.url)
        connection.execute("CREATE TABLE t (a)")
        assert connection.admin.snapshot() in (True, False)
        assert connection.admin.snapshot(node=server.url) is False

    def test_unreachable_node(
        self, rqlited_factory: NodeFactory, connect_autocommit: Connect
    ) -> None:
        node = rqlited_factory()
        admin = connect_autocommit(node.url).admin
        node.kill()
        calls: list[Callable[[], object]] = [
            *(admin.nodes, admin.leader, admin.status, admin.ready, admin.step_down),
            lambda: admin.backup(io.BytesIO()),
            lambda: admin.load(io.BytesIO(b"CREATE TABLE t (a)")),
            lambda: admin.ready(node=node.url),
        ]
        for call in calls:
            with pytest.raises(OperationalError, match="reached") as caught:
                call()
            assert not isinstance(caught.value, OutcomeUnknownError)


FORMS: tuple[dict[str, Any], ...] = (
    {},
    {"compress": True},
    {"fmt": "delete"},
    {"fmt": "sql"},
    {"fmt": "sql", "compress": True},
)


@pytest.mark.parametrize("form", FORMS, ids=str)
class TestRoundTrips:
    def test_each_backup_format(
        self,
        server: RunningServer,
        connect_autocommit: Connect,
        tmp_path: Path,
        form: dict[str, Any],
    ) -> None:
        connection = connect_autocommit(server.url)
        before = fill(connection)
        file = tmp_path / "copy"
        reports: list[tuple[int, int | None]] = []
        size = connection.admin.backup(file, **form, progress=lambda *seen: reports.append(seen))
        assert names(tmp_path) == ["copy"]
        assert size == file.stat().st_size == reports[-1][0]
        assert reports == sorted(reports, key=lambda seen: seen[0])
        data = file.read_bytes()
        if "compress" in form:
            data = gzip.decompress(data)
        assert data.startswith(b"BEGIN" if form.get("fmt") == "sql" else b"SQLite format 3\0")
        connection.execute("DROP TABLE t")
        sent: list[tuple[int, int | None]] = []
        connection.admin.load(file, progress=lambda *seen: sent.append(seen))
        assert summary(connection) == before
        assert sent[0] == (0, len(data))
        assert sent[-1] == (len(data), len(data))


class TestBackups:
    @pytest.mark.slow
    def test_large_backup_and_load_report_progress(
        self, any_transport: Connection, tmp_path: Path
    ) -> None:
        reports: list[tuple[int, int | None]] = []
        any_transport.admin.load(
            create_large_file(tmp_path / "given"), progress=lambda *seen: reports.append(seen)
        )
        size = (tmp_path / "given").stat().st_size
        assert reports[0] == (0, size)
        assert reports[-1] == (size, size)
        assert len(reports) > 30
        before = summary(any_transport)
        reports.clear()
        size = any_transport.admin.backup(
            tmp_path / "copy", progress=lambda *seen: reports.append(seen)
        )
        assert size > 10 * MEGABYTE
        assert reports[-1] == (size, size)
        assert len(reports) > 30
        copy = sqlite3.connect(tmp_path / "copy")
        assert copy.execute("SELECT count(*) FROM t").fetchone() == (10,)
        copy.close()
        any_transport.execute("DELETE FROM t WHERE id > 3")
        any_transport.admin.load(tmp_path / "copy")
        assert summary(any_transport) == before

    def test_backup_of_selected_tables(
        self, server: RunningServer, connect_autocommit: Connect
    ) -> None:
        connection = connect_autocommit(server.url)
        connection.execute('CREATE TABLE "a b" (x)')
        connection.execute("CREATE TABLE other (x)")
        file = io.BytesIO()
        connection.admin.backup(file, fmt="sql", tables=["a b"])
        assert b'"a b"' in file.getvalue()
        assert b"other" not in file.getvalue()

    def test_empty_database(self, server: RunningServer, connect_autocommit: Connect) -> None:
        connection = connect_autocommit(server.url)
        for form in FORMS:
            file = io.BytesIO()
            connection.admin.backup(file, **form)
            file.seek(0)
            connection.execute("CREATE TABLE IF NOT EXISTS t (a)")
            connection.execute("DROP TABLE t")
            connection.admin.load(file)

    def test_callback_error_leaves_the_target_file_unchanged(
        self, any_transport: Connection, tmp_path: Path
    ) -> None:
        fill(any_transport)
        (tmp_path / "copy").write_text("what was there before")

        def give_up(done: int, total: int | None) -> None:
            raise BrokenPipeError("nobody looks any more")

        with pytest.raises(BrokenPipeError, match="nobody looks"):
            any_transport.admin.backup(tmp_path / "copy", progress=give_up)
        assert names(tmp_path) == ["copy"]
        assert (tmp_path / "copy").read_text() == "what was there before"
        any_transport.admin.backup(tmp_path / "copy")

    @pytest.mark.slow
    @pytest.mark.parametrize(
        ("io_mode", "compress"), [(SYNC, False), (SYNC, True), (ASYNCIO, False)]
    )
    def test_node_dies_during_a_backup(
        self,
        rqlited_factory: NodeFactory,
        connect_autocommit: Connect,
        io_mode: IOMode,
        tmp_path: Path,
        compress: bool,
    ) -> None:
        node = rqlited_factory()
        connection = connect_autocommit(node.url, io_mode=io_mode, retry=NO_RETRY)
        connection.admin.load(create_large_file(tmp_path / "given", 20))

        def kill(done: int, total: int | None) -> None:
            if node.running:
                node.kill()

        folder = tmp_path / "copies"
        folder.mkdir()
        with pytest.raises(OperationalError, match="reached") as caught:
            connection.admin.backup(folder / "copy", compress=compress, progress=kill)
        assert type(caught.value) is UnreachableError
        assert names(folder) == []


class TestLoads:
    def test_corrupt_files_are_refused(self, any_transport: Connection, tmp_path: Path) -> None:
        before = fill(any_transport)
        file = tmp_path / "copy"
        for damaged in (file_that_fails_quick_check(), b"", b"\xff\0" * 100):
            file.write_bytes(damaged)
            with pytest.raises(ProgrammingError):
                any_transport.admin.load(file)
            with pytest.raises(ProgrammingError):
                any_transport.admin.boot(io.BytesIO(damaged))
        assert summary(any_transport) == before

    def test_callback_error_applies_nothing(
        self, any_transport: Connection, tmp_path: Path
    ) -> None:
        fill(any_transport)
        any_transport.admin.backup(tmp_path / "copy")
        any_transport.execute("DELETE FROM t WHERE id > 5")
        before = summary(any_transport)
        for load in (any_transport.admin.load, any_transport.admin.boot):
            for when in (0, 1):

                def give_up(done: int, total: int | None, when: int = when) -> None:
                    if done >= when:
                        raise BrokenPipeError("nobody looks any more")

                with pytest.raises(BrokenPipeError, match="nobody looks"):
                    load(tmp_path / "copy", progress=give_up)
        assert summary(any_transport) == before

    def test_the_driver_sees_the_new_tables(
        self, server: RunningServer, connect_autocommit: Connect, tmp_path: Path
    ) -> None:
        connection = connect_autocommit(server.url, exactly_once=True)
        connection.execute("CREATE TABLE t (a, b DEFAULT (datetime('now')))")
        connection.execute("INSERT INTO t (a) VALUES (1)")
        connection.admin.load(io.BytesIO(b"DROP TABLE t; CREATE TABLE t (c, a)"))
        connection.execute("INSERT INTO t (a) VALUES (1)")
        assert connection.execute("SELECT * FROM t").fetchall() == [(None, 1)]
        other = tmp_path / "other.db"
        made = sqlite3.connect(other)
        made.execute("CREATE TABLE u (a, at DEFAULT CURRENT_TIMESTAMP)")
        made.close()
        connection.admin.load(other)
        connection.execute("INSERT INTO u (a) VALUES (1)")
        assert connection.execute("SELECT a FROM u").fetchall() == [(1,)]

    def test_statements_that_fail(self, server: RunningServer, connect_autocommit: Connect) -> None:
        connection = connect_autocommit(server.url)
        connection.execute("CREATE TABLE t (a)")
        whole = b"BEGIN; INSERT INTO t VALUES (1); INSERT INTO nope VALUES (1); COMMIT;"
        with pytest.raises(ProgrammingError, match=r"no such table: nope.*nothing was applied"):
            connection.admin.load(io.BytesIO(whole))
        assert connection.execute("SELECT * FROM t").fetchall() == []
        chunks = b"INSERT INTO t VALUES (1); INSERT INTO nope VALUES (1);"
        with pytest.raises(ProgrammingError, match=r"line 1: .*before it were applied"):
            connection.admin.load(io.BytesIO(chunks))
        with pytest.raises(ProgrammingError, match="does not end it"):
            connection.admin.load(io.BytesIO(b"BEGIN; INSERT INTO t VALUES (1);"))
        with connection.transaction():
            connection.execute("INSERT INTO t VALUES (2)")
        assert connection.execute("SELECT * FROM t").fetchall() == [(1,), (2,)]

    def test_refused_inside_a_transaction(self, connect_autocommit: Connect) -> None:
        connection = connect_autocommit(":memory:", autocommit=False)
        connection.execute("CREATE TABLE t (a)")
        for load in (connection.admin.load, connection.admin.boot):
            with pytest.raises(ProgrammingError, match="in a transaction"):
                load(io.BytesIO(b"CREATE TABLE u (a)"))
        connection.rollback()

    def test_node_stops_responding(
        self,
        rqlited_factory: NodeFactory,
        connect_autocommit: Connect,
        transport: dict[str, Any],
        tmp_path: Path,
    ) -> None:
        """The node freezes before it responds, so the load's outcome is unknown."""
        node = rqlited_factory()
        connection = connect_autocommit(node.url, **transport)
        connection.admin.load(create_large_file(tmp_path / "copy", 2))
        before = summary(connection)
        connection.execute("DELETE FROM t WHERE id > 1")

        def stop(done: int, total: int | None) -> None:
            if total is not None and done > total - 200_000 and not node.suspended:
                node.suspend()

        deleted = summary(connection)
        with pytest.raises(OperationalError) as caught:
            connection.admin.load(tmp_path / "copy", progress=stop, timeout=0.5)
        node.resume()
        node.wait_ready()
        after = summary(connection)
        if isinstance(caught.value, OutcomeUnknownError):
            assert "the database may have been replaced" in str(caught.value)
            assert after in (before, deleted)
        else:  # the end of the upload did not even fit into the socket buffers
            assert after == deleted

    def test_boot(
        self,
        rqlited_factory: NodeFactory,
        connect_autocommit: Connect,
        transport: dict[str, Any],
        tmp_path: Path,
    ) -> None:
        new = rqlited_factory()
        connection = connect_autocommit(new.url, **transport)
        reports: list[tuple[int, int | None]] = []
        connection.admin.boot(
            create_large_file(tmp_path / "copy"), progress=lambda *seen: reports.append(seen)
        )
        assert reports[-1][0] == reports[-1][1] == (tmp_path / "copy").stat().st_size
        before = summary(connection)
        assert before.startswith("10 ")
        new.kill()
        new.restart()
        new.wait_ready()
        assert summary(connection) == before


@pytest.fixture
def empty_follower(rqlited_cluster: RqlitedCluster) -> RqlitedNode:
    """A follower in a cluster with an empty database."""
    reset_server(rqlited_cluster.leader().url)
    return rqlited_cluster.followers()[0]


class TestClusters:
    def test_nodes(self, rqlited_cluster: RqlitedCluster, connect_autocommit: Connect) -> None:
        for node in rqlited_cluster.nodes:
            admin = connect_autocommit(node.url).admin
            found = admin.nodes()
            assert {member.api_address for member in found} == set(rqlited_cluster.urls)
            (leader,) = (member for member in found if member.leader)
            assert leader.api_address == rqlited_cluster.leader().url
            assert admin.leader().id == leader.id
            states = sorted(admin.status("store.raft.state", node=member) for member in found)
            assert states == ["Follower", "Follower", "Leader"]
            assert all(admin.ready(node=member, sync=True) for member in found)

    def test_backup_and_load_through_a_follower(
        self,
        empty_follower: RqlitedNode,
        connect_autocommit: Connect,
        transport: dict[str, Any],
        tmp_path: Path,
    ) -> None:
        connection = connect_autocommit(empty_follower.url, **transport)
        before = fill(connection)
        connection.admin.backup(tmp_path / "copy")
        connection.execute("DELETE FROM t")
        connection.admin.load(tmp_path / "copy")
        assert summary(connection) == before
        with pytest.raises(
            OperationalError, match=r"not the leader|cluster with other nodes"
        ) as caught:
            connection.admin.boot(tmp_path / "copy")
        assert type(caught.value) is OperationalError

    def test_boot_of_a_leader_with_followers(
        self,
        rqlited_cluster: RqlitedCluster,
        connect_autocommit: Connect,
        transport: dict[str, Any],
        tmp_path: Path,
    ) -> None:
        leader = rqlited_cluster.leader()
        reset_server(leader.url)
        connection = connect_autocommit(leader.url, **transport)
        before = fill(connection)
        with pytest.raises(OperationalError) as caught:
            connection.admin.boot(create_large_file(tmp_path / "given"))
        assert type(caught.value) is OperationalError, "nothing was applied, and that is certain"
        assert summary(connection) == before

    def test_backup_from_a_specific_node(
        self, empty_follower: RqlitedNode, connect_autocommit: Connect, tmp_path: Path
    ) -> None:
        connection = connect_autocommit(empty_follower.url)
        connection.execute("CREATE TABLE t (a)")

        def arrived() -> bool:
            file = io.BytesIO()
            connection.admin.backup(file, fmt="sql", node=empty_follower.url)
            return b"CREATE TABLE t" in file.getvalue()

        wait_until(arrived, what="the follower has the table")

    @pytest.mark.slow
    def test_step_down_and_remove(
        self, cluster_factory: ClusterFactory, connect_autocommit: Connect
    ) -> None:
        cluster = cluster_factory(3)
        first = cluster.leader()
        other = cluster.followers()[0]
        connection = connect_autocommit(other.url)
        admin = connection.admin
        connection.execute("CREATE TABLE t (a)")
        admin.step_down(other.raft_address)
        wait_until(lambda: cluster.leader() is other, what="the one that was named leads")
        connection.execute("INSERT INTO t VALUES (1)")
        admin.step_down()
        assert cluster.leader() is not other
        admin.remove_node(first.raft_address)
        listed = [node.id for node in admin.nodes()]
        assert sorted(listed) == sorted(
            node.raft_address for node in cluster.nodes if node is not first
        )
        with pytest.raises(ProgrammingError, match="no node with the id"):
            admin.remove_node(first.raft_address)
        connection.execute("INSERT INTO t VALUES (2)")
        assert connection.execute("SELECT count(*) FROM t", level="strong").fetchone() == (2,)

    @pytest.mark.slow
    def test_leader_dies_during_a_backup(
        self, cluster_factory: ClusterFactory, connect_autocommit: Connect, tmp_path: Path
    ) -> None:
        cluster = cluster_factory(3)
        connection = connect_autocommit(host=",".join(cluster.hosts))
        connection.admin.load(create_large_file(tmp_path / "given", 20))
        before = summary(connection)
        leader = cluster.leader()

        def kill(done: int, total: int | None) -> None:
            if leader.running:
                leader.kill()

        # The backup restarts on the new leader.
        connection.admin.backup(tmp_path / "copy", progress=kill)
        assert not leader.running
        copy = sqlite3.connect(tmp_path / "copy")
        assert copy.execute("PRAGMA integrity_check").fetchone() == ("ok",)
        copy.close()
        assert summary(connection) == before
        # A forwarding follower ends the response normally, so only the content reveals truncation.
        check = SqliteCheck()
        check.feed(download_through_follower(cluster.followers()[0], cluster.leader()))
        with pytest.raises(OperationalError, match="not complete"):
            check_complete(check)


def download_through_follower(follower: RqlitedNode, leader: RqlitedNode) -> bytes:
    """Download a backup through a follower, and kill the leader during the download."""
    client = http.client.HTTPConnection(follower.http_address, timeout=30)
    client.request("GET", "/db/backup")  # the driver would request a redirect
    response = client.getresponse()
    assert response.status == 200
    data = response.read(10_000)
    leader.kill()
    try:
        data += response.read()
    except http.client.IncompleteRead as error:
        data += error.partial
    finally:
        client.close()
    return data


@pytest.mark.every_case
@pytest.mark.parametrize("cancellations", [1, 3])
@pytest.mark.parametrize("job", [0, 1, 2], ids=["open", "download", "close"])
def test_backup_cancelled_while_waiting_for_a_thread(
    server: RunningServer, tmp_path: Path, job: int, cancellations: int
) -> None:
    is_queued = asyncio.Event()
    may_start = threading.Event()

    class BusyExecutor(ThreadPoolExecutor):
        jobs = 0

        def submit(self, /, *args: Any, **kwargs: Any) -> Any:
            if self.jobs == job:
                super().submit(may_start.wait, 60)
                is_queued.set()
            self.jobs += 1
            return super().submit(*args, **kwargs)

    async def back_up() -> None:
        connection = await aio.connect(server.url, autocommit=True)
        await connection.execute("CREATE TABLE star (name TEXT)")
        asyncio.get_running_loop().set_default_executor(BusyExecutor(1))
        task = asyncio.create_task(connection.admin.backup(tmp_path / "copy"))
        await asyncio.wait_for(is_queued.wait(), 60)
        for _ in range(cancellations):
            task.cancel()
            await asyncio.sleep(0)
        may_start.set()
        await asyncio.wait([task])
        await asyncio.to_thread(may_start.clear)  # runs after any job that is still queued
        await connection.close()
        assert task.cancelled()
        assert names(tmp_path) == (["copy"] if job == 2 else [])

    asyncio.run(back_up())


def test_cancelled_backups_leave_no_partial_file(tmp_path: Path) -> None:
    """After cancellation at any point, the target is either unchanged or a complete backup."""
    file = tmp_path / "copy"

    async def back_up(ticks: int | None) -> bool:
        loop = asyncio.get_running_loop()
        connection = await aio.connect(":memory:", autocommit=True)

        def cancel(done: int, total: int | None) -> None:
            if ticks is None:
                loop.call_soon_threadsafe(task.cancel)

        try:
            task = asyncio.create_task(connection.admin.backup(file, progress=cancel))
            for _ in range(ticks or 0):
                await asyncio.sleep(0)
            if ticks is not None:
                task.cancel()
            await asyncio.wait([task])
            return task.cancelled()
        finally:
            await connection.close()

    for ticks in (0, 1, 2, 3, 4, 6, None):
        file.write_bytes(b"old")
        cancelled = asyncio.run(back_up(ticks))
        assert names(tmp_path) == ["copy"]
        data = file.read_bytes()
        assert (cancelled and data == b"old") or len(data) == database_size(data[:100])


@pytest.mark.slow
@pytest.mark.own_process
def test_in_process_backup_and_load_use_bounded_memory(
    connect_autocommit: Connect, tmp_path: Path
) -> None:
    connection = connect_autocommit(f"file:{tmp_path / 'app.db'}")
    given = create_large_file(tmp_path / "given", 30)
    tracemalloc.start()
    try:
        connection.admin.load(given)
        connection.admin.backup(tmp_path / "copy")
        connection.admin.backup(tmp_path / "packed", compress=True)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert (tmp_path / "copy").stat().st_size > 30 * MEGABYTE
    assert peak < 8 * MEGABYTE


def test_threads_back_up_at_once(connect_autocommit: Connect) -> None:
    connection = connect_autocommit(":memory:")
    before = fill(connection)
    files = [io.BytesIO() for _ in range(4)]
    threads = [threading.Thread(target=connection.admin.backup, args=(file,)) for file in files]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len({len(file.getvalue()) for file in files}) == 1
    files[0].seek(0)
    connection.admin.load(files[0])
    assert summary(connection) == before
