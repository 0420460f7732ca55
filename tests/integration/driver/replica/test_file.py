"""Ownership of the replica file, and recovery from file, disk and cluster failures."""

import errno
import logging
import os
import sqlite3
import threading
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import apsw
import pytest
import tenacity

import pyrqlite
from pyrqlite._protocol.capabilities import FEATURES_QUERY, OLDEST_SQLITE
from pyrqlite._protocol.messages import WireResult
from pyrqlite._replica import download, lock_file, log_applier, replica_reads
from pyrqlite._replica.offline_metadata import StoredDatabase
from pyrqlite._replica.replica_writer import DatabaseCopy, ReplicaFile
from pyrqlite._sql.schema import REPLICA_ID
from pyrqlite._transport.sans_io import LocalFailure, Request, as_local_failure
from rqlite_embedded import EmbeddedServer, Options
from tests.support.clients import query
from tests.support.meter import count_requests
from tests.support.replica_sites import ROWS, Site, downloads, from_replica, poll_next, replica_of
from tests.support.rqlited import User, wait_until, write_users

NO_RETRY = tenacity.Retrying(stop=tenacity.stop_after_attempt(1))


def warnings_in(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


def test_only_the_owner_may_read_the_files(any_site: Site) -> None:
    modes: dict[str, int] = {}

    def look(_: object = None) -> None:
        modes.update({path.name: path.stat().st_mode for path in any_site.path.parent.iterdir()})

    umask = os.umask(0)
    try:
        any_site.path.touch()
        connection = any_site.connect()
        count_requests(connection).before = look
        from_replica(connection)
    finally:
        os.umask(umask)
    look()
    suffixes = ("", "-wal", "-shm", lock_file.SUFFIX, download.SUFFIX)
    assert modes == {f"app.db{suffix}": 0o100600 for suffix in suffixes}
    assert not Path(f"{any_site.path}{download.SUFFIX}").exists()


def make_database(path: Path) -> None:
    with closing(sqlite3.connect(path)) as other:
        other.executescript("PRAGMA journal_mode = WAL; CREATE TABLE precious (n)")


@pytest.mark.parametrize("make", [make_database, lambda path: path.write_text("a letter")])
def test_non_replica_file_is_rejected(any_site: Site, make: Callable[[Path], object]) -> None:
    make(any_site.path)
    content = any_site.path.read_bytes()
    with pytest.raises(pyrqlite.InterfaceError, match="is not a replica"):
        any_site.connect()
    assert list(any_site.path.parent.iterdir()) == [any_site.path]
    assert any_site.path.read_bytes() == content


@pytest.mark.slow
def test_file_that_replaces_replica_is_not_modified(
    any_site: Site, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    connection, _ = any_site.warm()
    make_database(tmp_path / "other.db")
    content = (tmp_path / "other.db").read_bytes()
    (tmp_path / "other.db").rename(any_site.path)
    connection.execute("UPDATE t SET n = 1")
    assert query(connection, ROWS) == query(connection, ROWS) == [(1, 1)]
    [warning] = warnings_in(caplog)
    assert "is not a replica" in warning
    assert any_site.path.read_bytes() == content


@pytest.mark.slow
def test_the_replica_of_another_cluster_is_refused(any_site: Site, tmp_path: Path) -> None:
    first, _ = any_site.warm()
    with EmbeddedServer(None) as other, Site(other.url, tmp_path) as site:
        for level in ("none", None):
            with pytest.raises(pyrqlite.InterfaceError, match="replica of another cluster"):
                query(site.connect(level=level), ROWS)
    any_site.assert_same(first)


def spoil(path: Path, start: int) -> None:
    with path.open("r+b") as file:
        file.seek(start)
        file.write(b"\xff" * (path.stat().st_size - start))


@pytest.mark.parametrize(
    "inject_fault",
    [Path.unlink, lambda path: spoil(path, 100), lambda path: os.truncate(path, 5000)],
    ids=["deleted", "overwritten", "cut"],
)
@pytest.mark.slow
def test_a_damaged_file_is_downloaded_again(
    any_site: Site, inject_fault: Callable[[Path], None]
) -> None:
    any_site.warm()
    any_site.stop()
    wait_until(
        lambda: "pyrqlite file" not in {thread.name for thread in threading.enumerate()},
        what="the follower ends",
    )
    inject_fault(any_site.path)
    connection = any_site.connect()
    assert query(connection, ROWS) == [(1, 0)]
    any_site.assert_same(connection)


@pytest.mark.slow
def test_damage_that_only_a_read_finds(any_site: Site, caplog: pytest.LogCaptureFixture) -> None:
    connection, sent = any_site.warm()
    with closing(apsw.Connection(str(any_site.path), apsw.SQLITE_OPEN_READONLY)) as file:
        page = file.execute("SELECT rootpage FROM sqlite_schema WHERE name = 't'").get
    with any_site.path.open("r+b") as raw:
        raw.seek((page - 1) * 4096)
        raw.write(b"\xff" * 4096)
    replica_of(connection).reader.close()  # the reader has the page cached
    assert query(connection, ROWS) == [(1, 0)]
    any_site.assert_same(connection)
    assert downloads(sent) == 1
    [warning] = warnings_in(caplog)
    assert "damaged" in warning


@pytest.mark.slow
def test_files_that_are_deleted_while_in_use(
    any_site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    connection, _ = any_site.warm()
    for n, pattern in enumerate(["*", "*-wal"], 1):
        for path in any_site.path.parent.glob(pattern):
            path.unlink()
        connection.execute("UPDATE t SET n = ?", (n,))
        assert query(connection, ROWS) == from_replica(connection) == [(1, n)]
        assert len(warnings_in(caplog)) == n


def test_half_created_file_is_not_treated_as_corrupt(tmp_path: Path) -> None:
    file = ReplicaFile(str(tmp_path / "app.db"), lambda: None)
    with closing(file), closing(apsw.Connection(file.path)) as maker:
        maker.pragma("application_id", REPLICA_ID)
        assert file.open()
        maker.execute("PRAGMA journal_mode = WAL; CREATE TABLE t (n)").fetchall()
        assert file.open()


@pytest.mark.parametrize("when", ["download", "poll"])
def test_a_full_disk(
    any_site: Site, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, when: str
) -> None:
    failures = []

    def fail(*_: object) -> None:
        failures.append(when)
        if when == "poll":
            raise apsw.FullError("database or disk is full")
        with as_local_failure():
            raise OSError(errno.ENOSPC, "the disk is full")

    connection = any_site.warm()[0] if when == "poll" else any_site.connect()
    with monkeypatch.context() as patch:
        owner, name = (DatabaseCopy, "apply") if when == "poll" else (download.FileSink, "write")
        patch.setattr(owner, name, fail)
        connection.execute("UPDATE t SET n = 1")
        wait_until(
            lambda: query(connection, ROWS) == [(1, 1)] and len(failures) > 2, what="3 attempts"
        )
    any_site.assert_same(connection)
    [warning] = warnings_in(caplog)
    assert "disk is full" in warning


@pytest.mark.slow
def test_download_backoff_does_not_warn_again(
    any_site: Site, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(log_applier, "_FIRST_DELAY_SECONDS", 1e6)
    monkeypatch.setattr(log_applier, "RETRY_SECONDS", 1e6)
    monkeypatch.setattr(download.FileSink, "write", Mock(side_effect=LocalFailure("disk is full")))
    connection = any_site.connect()
    assert query(connection, ROWS) == [(1, 0)]
    replica_of(connection).ask(0).wait(60)
    assert "needs a download" in str(replica_of(connection).problem)
    assert query(connection, ROWS) == [(1, 0)]
    [warning] = warnings_in(caplog)
    assert "disk is full" in warning


@pytest.mark.slow
def test_no_read_waits_for_a_process_that_hangs(
    any_site: Site, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    connection, _ = any_site.warm()
    other = lock_file.LockFile(str(any_site.path))
    wait_until(other.try_lock, what="the lock is free")
    monkeypatch.setattr(replica_reads, "WAIT_SECONDS", 0.001)
    connection.execute("UPDATE t SET n = 1")
    assert query(connection, ROWS) == query(connection, ROWS) == [(1, 1)]
    assert len(warnings_in(caplog)) == 1
    other.unlock()
    any_site.assert_same(connection)


@pytest.mark.parametrize("lacking", ["query", "execute", "backup"])
def test_the_error_names_the_permissions(tmp_path: Path, lacking: str) -> None:
    user = User("app", "secret", tuple({"query", "execute", "backup"} - {lacking}))
    admin = User("admin", "secret", ("all",))
    with EmbeddedServer(None, Options(auth=str(write_users([user, admin], tmp_path)))) as server:
        url = server.url.replace("//", "//admin:secret@")
        with Site(url, tmp_path) as site:
            site.url = url.replace("admin", "app")
            with pytest.raises(pyrqlite.AccessDeniedError, match="query, execute and backup") as e:
                query(site.connect(), ROWS)
    assert e.value.permission == lacking


@pytest.mark.parametrize("options", [{}, {"autocommit": False}, {"name": "app"}], ids=str)
def test_level_none_works_offline(tmp_path: Path, options: dict[str, Any]) -> None:
    server = EmbeddedServer(None).start()
    with Site(server.url, tmp_path) as site:
        running, _ = site.warm(level="none", retry=NO_RETRY)
        running.execute("UPDATE t SET n = 1")
        server.stop()
        poll_next(running)
        assert query(running, ROWS) == [(1, 0)]
        site.stop()
        started = site.connect(level="none", retry=NO_RETRY, **options)
        assert query(started, ROWS) == query(started, "SELECT * FROM t WHERE id = 1") == [(1, 0)]
        started.commit()
        assert query(started, "PRAGMA foreign_keys") == [(0,)]
        assert started._session.database.capabilities.sqlite_version
        with pytest.raises(pyrqlite.OperationalError):
            query(site.connect(retry=NO_RETRY, **options), ROWS)


def test_file_from_an_unsupported_server_opens_offline(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = EmbeddedServer(None).start()
    with Site(server.url, tmp_path) as site:
        site.warm(level="none", retry=NO_RETRY)
        server.stop()
        site.stop()

        result_of = StoredDatabase.result_of

        def with_old_sqlite(stored: StoredDatabase, sql: str) -> WireResult | None:
            result = result_of(stored, sql)
            if result is not None and sql == FEATURES_QUERY:
                result.values[0][0] = "3.46.1"
            return result

        monkeypatch.setattr(StoredDatabase, "result_of", with_old_sqlite)
        started = site.connect(level="none", retry=NO_RETRY)
        assert query(started, ROWS) == [(1, 0)]
        assert started._session.database.capabilities.sqlite_version == OLDEST_SQLITE


@pytest.mark.slow
def test_offline_reads_are_validated(any_site: Site) -> None:
    def refuse(_: Request) -> None:
        raise pyrqlite.UnreachableError("no node answers")

    first, sent = any_site.warm(level="none")
    sent.before = refuse
    any_site.writer.execute("UPDATE t SET n = 10")
    poll_next(first)
    first._session.database.expire_schema()
    connection = any_site.connect(level="none", autocommit=False)
    assert query(connection, "SELECT n FROM t WHERE id = 1") == [(0,)]
    sent.before = lambda _: None
    with pytest.raises(pyrqlite.SerializationError):  # noqa: PT012
        connection.execute("UPDATE t SET n = 1 WHERE id = 1")
        connection.commit()
