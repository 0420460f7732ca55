"""The rules that keep a replica in sync with its cluster."""

import sqlite3
import threading
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw
import pytest

from pyrqlite import Connection
from pyrqlite._feed import log_reader
from pyrqlite._replica import log_applier
from pyrqlite._replica.lock_file import LockFile
from pyrqlite._replica.replica_writer import DatabaseCopy, ReplicaFile
from pyrqlite._transport.sans_io import Request
from tests.support.clients import query
from tests.support.meter import count_requests
from tests.support.plain_http import send_once
from tests.support.replica_sites import ROWS, Site, downloads, from_replica, poll_next, replica_of
from tests.support.rqlited import wait_until


@pytest.mark.parametrize(
    "statements",
    [
        ["ALTER TABLE t ADD COLUMN c DEFAULT 7"],
        ["DROP TABLE t", "CREATE TABLE t (id INTEGER PRIMARY KEY, n)"],
        ["DELETE FROM loose WHERE n = 1", "VACUUM", "DELETE FROM loose WHERE n = 2"],
        # As after a failover to a node with a different schema version counter.
        [
            "UPDATE t SET n = 5",
            "DELETE FROM _pyrqlite_changes WHERE seq = (SELECT max(seq) FROM _pyrqlite_changes)",
            "INSERT INTO _pyrqlite_changes (name, reset) VALUES ('t', 't')",
        ],
        ["UPDATE t SET n = 5", "DELETE FROM _pyrqlite_changes", "UPDATE loose SET n = -n"],
    ],
    ids=["column", "table", "vacuum", "reset", "trimmed"],
)
@pytest.mark.slow
def test_unlogged_change_triggers_download(site: Site, statements: list[str]) -> None:
    site.writer.executescript("CREATE TABLE loose (n); INSERT INTO loose VALUES (1), (2), (3)")
    connection, sent = site.warm()
    site.without_driver(*statements)
    site.assert_same(connection, ROWS, "SELECT * FROM loose")
    assert downloads(sent) == 1


@pytest.mark.slow
def test_a_restore_with_another_page_size(site: Site, tmp_path: Path) -> None:
    connection, _ = site.warm()
    with closing(sqlite3.connect(tmp_path / "backup.db")) as backup:
        backup.executescript(
            "PRAGMA page_size = 8192; CREATE TABLE t (id); INSERT INTO t VALUES ('restored')"
        )
    send_once(site.url, "POST", "/db/load", (tmp_path / "backup.db").read_bytes())
    assert from_replica(connection) == [("restored",)]


def test_tables_without_intact_triggers_are_left_to_the_server(site: Site) -> None:
    site.writer.executescript(
        "CREATE VIRTUAL TABLE words USING fts5 (word); CREATE TABLE left_out (n);"
        "CREATE VIEW seen AS SELECT * FROM left_out"
    )
    site.writer.admin.track()
    site.writer.admin.untrack("left_out")
    connection, _ = site.warm()
    connection.executescript("INSERT INTO words VALUES ('a'); INSERT INTO left_out VALUES ('a')")
    from_replica(connection)
    for sql in ("words('a')", "left_out", "seen"):
        assert query(connection, f"SELECT * FROM {sql}") == [("a",)]
    assert query(connection, "SELECT count(*) FROM words_content") == [(1,)]


@pytest.mark.slow
@pytest.mark.parametrize("place", [-1, -2], ids=["before", "after"])
def test_the_first_poll_confirms_the_schema_of_a_download(site: Site, place: int) -> None:
    def migrate(_: Request) -> None:
        if downloads(sent) == 1 and sent.paths[place] == "/db/backup":
            site.without_driver("CREATE VIEW IF NOT EXISTS late AS SELECT * FROM t WHERE 0")

    connection = site.connect()
    sent = count_requests(connection)
    sent.before = migrate
    assert from_replica(connection, "SELECT * FROM late") == []
    assert {request.target for request in sent.requests if request.path == "/db/backup"} == {
        "/db/backup?fmt=delete&redirect"
    }


def test_download_catches_up_before_it_is_installed(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    connection, _ = site.warm()
    prepare, replace_by = DatabaseCopy.prepare, ReplicaFile.replace_by
    copied: list[object] = []

    def write_meanwhile(*arguments: Any) -> bool:
        site.without_driver("UPDATE t SET n = 1")
        return prepare(*arguments)

    def record(file: ReplicaFile, download: DatabaseCopy) -> None:
        copied.extend(download.connection.execute(ROWS))
        replace_by(file, download)

    monkeypatch.setattr(DatabaseCopy, "prepare", write_meanwhile)
    monkeypatch.setattr(ReplicaFile, "replace_by", record)
    with closing(apsw.Connection(str(site.path), apsw.SQLITE_OPEN_READONLY)) as open_reader:
        assert open_reader.execute(ROWS).fetchall() == [(1, 0)]
        site.without_driver("CREATE INDEX t_n ON t (n)")
        assert (
            from_replica(connection) == copied == open_reader.execute(ROWS).fetchall() == [(1, 1)]
        )


def test_triggers_and_constraints_do_not_rerun_on_replica(fk_server: str, tmp_path: Path) -> None:
    with Site(fk_server, tmp_path) as site:
        site.writer.executescript("""
            CREATE TABLE child (t REFERENCES t ON DELETE CASCADE, n CHECK (n = 1 OR n <= total_changes()));
            CREATE TABLE audit (n);
            CREATE TRIGGER noted AFTER INSERT ON t BEGIN INSERT INTO audit VALUES (new.n); END;
        """)
        site.without_driver("INSERT INTO child VALUES (1, 1)")
        connection, sent = site.warm()
        # A CHECK constraint may evaluate differently on the replica.
        site.without_driver("UPDATE t SET n = 1", "INSERT INTO child VALUES (1, total_changes())")
        site.assert_same(connection, ROWS, "SELECT * FROM child", "SELECT * FROM audit")
        assert not downloads(sent)


def test_keys_and_values_arrive_exactly(site: Site) -> None:
    site.writer.executescript("""
        CREATE TABLE k (a TEXT COLLATE NOCASE, b, u UNIQUE, g AS (b) STORED, PRIMARY KEY (a, b));
        CREATE TABLE w (id BLOB PRIMARY KEY, v) WITHOUT ROWID;
        INSERT INTO k VALUES ('a', 1, 1), ('b', 1, 2), (NULL, 1, 3), (NULL, 1, 4), ('c', 1, 5);
    """)
    connection, sent = site.warm()
    site.without_driver(
        "UPDATE k SET a = 'A', u = 9 WHERE u = 1",
        "UPDATE k SET b = 2.5, u = 1 WHERE u = 2",
        "DELETE FROM k WHERE u = 3",
        "REPLACE INTO k VALUES ('d', 1, 5)",
        "INSERT INTO w VALUES (x'00', 0.1 + 0.2), (x'01', x''), (x'02', 9e999), (x'03', 1.0)",
        "INSERT INTO t VALUES (2, CAST(x'ff00fe' AS TEXT)), (9223372036854775807, 'é')",
    )
    exact = "SELECT id, typeof(n), hex(n) FROM t"
    site.assert_same(connection, "SELECT rowid, * FROM k", "SELECT * FROM w")
    with closing(apsw.Connection(str(site.path), apsw.SQLITE_OPEN_READONLY)) as file:
        assert file.execute(exact).fetchall() == query(site.writer, exact)
    assert not downloads(sent)


def test_pages_are_committed_together(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.writer.executemany("INSERT INTO t VALUES (?, 0)", [(n,) for n in range(2, 200)])
    connection, sent = site.warm()
    monkeypatch.setattr(log_reader, "PAGE_ROWS", 2)
    site.writer.execute("UPDATE t SET n = 1 WHERE id <= 6")
    with closing(apsw.Connection(str(site.path), apsw.SQLITE_OPEN_READONLY)) as file:
        sums = []
        sent.before = lambda _: sums.append(file.execute("SELECT sum(n) FROM t").get)
        assert from_replica(connection, "SELECT sum(n) FROM t") == [(6,)]
    assert len(sums) >= 3
    assert set(sums) == {0}
    assert not downloads(sent)


@pytest.mark.slow
def test_a_large_backlog_means_a_download(any_site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    any_site.writer.executemany("INSERT INTO t VALUES (?, 0)", [(n,) for n in range(2, 200)])
    connection, sent = any_site.warm()
    monkeypatch.setattr(log_reader, "PAGE_ROWS", 2)
    any_site.writer.execute("UPDATE t SET n = 1 WHERE id <= 30")
    any_site.assert_same(connection)
    assert downloads(sent) == 1


@pytest.mark.slow
def test_a_poll_without_changes_writes_nothing(any_site: Site) -> None:
    connection, _ = any_site.warm()
    before = version_of(connection)
    from_replica(connection)
    assert version_of(connection) == before


@pytest.mark.slow
def test_server_serves_reads_during_download(site: Site) -> None:
    connection, sent = site.warm()
    has_begun, may_end = threading.Event(), threading.Event()

    def hold(request: Request) -> None:
        if request.path == "/db/backup":
            has_begun.set()
            may_end.wait(60)

    sent.before = hold
    connection.execute("ALTER TABLE t ADD COLUMN c")
    assert query(connection, ROWS) == [(1, 0, None)]
    assert "needs a download" in str(replica_of(connection).problem)  # the read has not waited
    assert has_begun.wait(60)
    other = site.connect(process=1)  # it finds the lock taken
    other_sent = count_requests(other)
    assert query(connection, ROWS) == query(other, ROWS) == [(1, 0, None)]
    assert replica_of(other).reader.hits == 1  # the hit from `warm`
    may_end.set()
    site.assert_same(other)
    assert not downloads(other_sent)


@pytest.mark.slow
def test_download_backoff_grows(any_site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_applier, "_FIRST_DELAY_SECONDS", 0.001)
    monkeypatch.setattr(log_applier, "_QUIET_SECONDS", 1e6)
    connection, sent = any_site.warm()
    lock_file = LockFile(str(any_site.path))
    for doubled in (0.002, 0.004):
        any_site.without_driver(f'CREATE TABLE "{doubled}" (n)')
        from_replica(connection)
        assert lock_file.read().backoff == doubled
    wait_until(lock_file.try_lock, what="the lock is free")
    lock_file.write(backoff=1e6)
    lock_file.unlock()
    any_site.without_driver("ALTER TABLE t ADD COLUMN c")
    poll_next(connection)
    assert query(connection, ROWS) == [(1, 0, None)]
    before = len(sent.paths)
    wait_until(lambda: len(sent.paths) > before + 3, what="some more rounds")
    assert downloads(sent) == 2


@pytest.mark.slow
def test_polls_and_downloads_go_to_the_leader(any_site: Site) -> None:
    connection = any_site.connect(level="none")
    sent = count_requests(connection)
    from_replica(connection)
    connection.execute("UPDATE t SET n = 1")
    assert query(connection, ROWS) == [(1, 1)]
    assert downloads(sent) == 1
    assert all(
        request.kind.needs_leader and "level=none" not in request.target
        for request in sent.requests
    )


def version_of(connection: Connection) -> tuple[int, int]:
    """Return a value that changes whenever the replica is committed to or reopened."""
    reader = replica_of(connection).reader
    found = reader._run(lambda file: int(file.pragma("data_version")), opens=True)
    assert found is not None
    return reader.generation, found
