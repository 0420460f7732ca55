"""The guarantees and costs of replica reads."""

import multiprocessing
import os
import threading
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import create_engine, text

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite._database.state.read_your_writes import OwnWrites
from pyrqlite._feed.log_reader import LogReader
from pyrqlite._replica import log_applier
from pyrqlite._replica.replica_writer import DatabaseCopy
from tests.support.clients import query
from tests.support.io_modes import ASYNCIO
from tests.support.meter import count_requests
from tests.support.replica_sites import ROWS, Site, downloads, from_replica, replica_of
from tests.support.rqlited import wait_until
from tests.support.servers import RunningServer

pytestmark = pytest.mark.main


def test_reads_send_nothing_and_one_poll_follows_an_own_write(site: Site) -> None:
    connection, sent = site.warm()
    for n in (1, 2, 3):
        connection.execute("UPDATE t SET n = ?", (n,))
        sent.requests.clear()
        for _ in range(10):
            assert query(connection, ROWS) == [(1, n)]
            assert query(connection, "SELECT count(*), max(n) FROM t") == [(1, n)]
        assert sent.paths == ["/db/query"]


@pytest.mark.slow
def test_first_read_downloads_small_database(site: Site) -> None:
    connection = site.connect()
    assert query(connection, ROWS) == [(1, 0)]
    assert replica_of(connection).reader.hits == 1


@pytest.mark.slow
def test_queued_write_is_visible(site: Site) -> None:
    connection, _ = site.warm()
    connection.execute("UPDATE t SET n = 1", queue=True, wait=True)
    assert query(connection, ROWS) == [(1, 1)]


def test_reads_are_monotonic_after_leader_read(site: Site) -> None:
    connection, _ = site.warm()
    site.writer.execute("UPDATE t SET n = 1")
    assert query(connection, ROWS) == [(1, 0)]
    assert connection.execute(ROWS, level="weak").fetchall() == [(1, 1)]
    assert query(connection, ROWS) == [(1, 1)]


@pytest.mark.slow
def test_reads_are_monotonic_after_write_that_matches_no_row(site: Site) -> None:
    connection, _ = site.warm()
    claim = "DELETE FROM t WHERE n = ? RETURNING n"
    for _ in range(3):
        assert query(connection, claim, 5) == []
    assert query(connection, ROWS) == [(1, 0)]

    site.writer.execute("UPDATE t SET n = 1")

    assert query(connection, claim, 0) == []
    assert query(connection, ROWS) == [(1, 1)]


def test_a_transaction_sees_earlier_own_writes(any_site: Site) -> None:
    writer, _ = any_site.warm()
    connection = any_site.connect(autocommit=False)
    for n in range(4):
        writer.execute("UPDATE t SET n = ?", (n,), queue=n == 3, wait=n == 3)
        before = replica_of(connection).reader.hits
        assert query(connection, ROWS) == [(1, n)]
        assert replica_of(connection).reader.hits > before
        connection.commit()


@pytest.mark.slow
def test_polls_run_in_the_background(any_site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_applier, "POLL_SECONDS", 0.01)
    connection, sent = any_site.warm()
    senders: set[str] = set()
    sent.before = lambda _: senders.add(threading.current_thread().name)
    any_site.without_driver("UPDATE t SET n = 1")
    wait_until(lambda: query(connection, ROWS) == [(1, 1)], what="the write arrives")
    assert senders == {"pyrqlite file"}


def test_transaction_on_stale_rows_conflicts(site: Site) -> None:
    site.warm()
    connection = site.connect(autocommit=False)
    query(connection, "SELECT 1")
    site.without_driver("UPDATE t SET n = 10")
    [(n,)] = query(connection, "SELECT n FROM t WHERE id = 1")
    assert n == 0
    with pytest.raises(pyrqlite.SerializationError):  # noqa: PT012
        connection.execute("UPDATE t SET n = ? WHERE id = 1", (n + 1,))
        connection.commit()
    assert query(site.writer, ROWS) == [(1, 10)]


@pytest.mark.slow
def test_internal_tables_are_read_from_server(site: Site) -> None:
    site.writer.execute("CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT)")
    connection, _ = site.warm()
    connection.executescript("INSERT INTO a VALUES (7); DELETE FROM a")
    assert from_replica(connection, "SELECT * FROM a") == []
    for table in ("sqlite_sequence", "sqlite_schema", "_pyrqlite_versions"):
        sql = f"SELECT * FROM {table}"
        assert query(connection, sql) == query(site.writer, sql)


def test_an_event_loop_neither_downloads_nor_applies(
    any_site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    threads: set[str] = set()
    state = DatabaseCopy.state

    def record(copy: DatabaseCopy) -> object:
        threads.add(threading.current_thread().name)
        return state(copy)

    monkeypatch.setattr(DatabaseCopy, "state", record)
    connection = any_site.connect(ASYNCIO.connect)
    from_replica(connection)
    connection.execute("UPDATE t SET n = 1")
    sent = count_requests(connection)
    assert query(connection, ROWS) == [(1, 1)]
    assert (sent.paths, threads) == ([], {"pyrqlite file"})


@pytest.mark.slow
def test_sqlalchemy(any_site: Site) -> None:
    engine = create_engine(f"{any_site.url.replace('http', 'rqlite')}/?replica={any_site.path}")
    with engine.connect() as connection:
        assert connection.scalar(text("SELECT n FROM t")) == 0
        driver = connection.connection.driver_connection
        assert isinstance(driver, pyrqlite.Connection)
        assert replica_of(driver).reader.hits
    engine.dispose()


@pytest.mark.slow
def test_sqlite3_redirect_with_replica(any_site: Site, tmp_path: Path) -> None:
    import sqlite3

    url = f"{any_site.url}/?replica={any_site.path}"
    with pytest.raises(pyrqlite.InterfaceError, match="another path"):
        pyrqlite.sqlite3.redirect(any_site.path, url)
    with pyrqlite.sqlite3.redirect(tmp_path / "old.db", url):
        connection = sqlite3.connect(tmp_path / "old.db")
        assert connection.execute(ROWS).fetchall() == [(1, 0)]
        connection.close()
    assert any_site.path.exists()


@pytest.mark.parametrize("target", [":memory:named", "file:{}/server.db"])
@pytest.mark.slow
def test_in_process_server(target: str, tmp_path: Path) -> None:
    first = pyrqlite.connect(target.format(tmp_path), autocommit=True)
    first.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
    second = pyrqlite.connect(target.format(tmp_path), autocommit=True, replica=tmp_path / "app.db")
    assert from_replica(second) == []
    first.execute("INSERT INTO t VALUES (1)")
    assert query(second, ROWS) == [(1,)]
    first.close()
    second.close()


def test_the_last_poll_of_another_process_is_enough(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(OwnWrites, "has_any", False)  # the writer stands for another machine
    first, _ = site.warm()
    second, sent = site.warm(process=1)  # shares only the files
    site.writer.execute("UPDATE t SET n = 1")
    written = site.writer.last_write()
    for connection in (first, second):
        assert connection.execute(ROWS, at_least=written).fetchall() == [(1, 1)]
    replica_of(second).ask(written).wait(60)
    assert sent.paths == []


@pytest.mark.slow
def test_forked_process_shares_replica(any_site: Site) -> None:
    connection, sent = any_site.warm()
    if not (child := os.fork()):
        try:
            connection.execute("UPDATE t SET n = 1")
            is_right = from_replica(connection) == [(1, 1)] and "/db/backup" not in sent.paths
            os._exit(0 if is_right else 1)
        finally:
            os._exit(2)
    assert os.waitpid(child, 0)[1] == 0
    assert query(connection, ROWS) == [(1, 1)]
    assert sent.paths == []


@pytest.mark.slow
def test_eight_processes_share_one_download_and_one_poll(
    any_site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    context = multiprocessing.get_context("fork")
    barrier, written = context.Barrier(9, timeout=60), context.Value("q")
    copies, polls = context.Value("i"), context.Value("i")

    def count(owner: object, name: str, counter: Any) -> None:
        def counted(*arguments: Any) -> Any:
            with counter.get_lock():
                counter.value += 1
            return function(*arguments)

        function = getattr(owner, name)
        monkeypatch.setattr(owner, name, counted)

    def work() -> None:
        barrier.wait()  # the parent's server must be idle during each fork
        from_replica(connection)
        barrier.wait()
        barrier.wait()
        reader = replica_of(connection).reader
        before = reader.hits
        assert connection.execute(ROWS, at_least=written.value).fetchall() == [(1, 1)]
        assert reader.hits == before + 1

    count(log_applier, "download", copies)
    count(LogReader, "read_page", polls)
    connection = any_site.connect()
    workers = [context.Process(target=work, daemon=True) for _ in range(8)]
    for worker in workers:
        worker.start()
    barrier.wait()
    barrier.wait()
    any_site.writer.execute("UPDATE t SET n = 1")
    written.value, polls.value = any_site.writer.last_write(), 0
    barrier.wait()
    for worker in workers:
        worker.join()
    assert [worker.exitcode for worker in workers] == [0] * 8
    assert (copies.value, polls.value) == (1, 1)


@pytest.mark.slow
def test_restart_reuses_replica(any_site: Site) -> None:
    any_site.warm()
    any_site.stop()
    any_site.without_driver("UPDATE t SET n = 1")
    connection = any_site.connect()
    sent = count_requests(connection)
    assert query(connection, ROWS) == [(1, 1)]
    assert (replica_of(connection).reader.hits > 0, downloads(sent)) == (True, 0)


@pytest.mark.slow
def test_replica_of_empty_database(server: RunningServer, tmp_path: Path) -> None:
    connection = pyrqlite.connect(server.url, autocommit=True, replica=tmp_path / "app.db")
    assert query(connection, "SELECT 1") == [(1,)]
    assert replica_of(connection).problem is None
    connection.executescript("CREATE TABLE t (id); INSERT INTO t VALUES (1)")
    assert query(connection, ROWS) == from_replica(connection) == [(1,)]
    connection.close()
