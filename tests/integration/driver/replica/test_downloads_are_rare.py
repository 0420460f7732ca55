"""The replica downloads only when necessary, because the leader has to copy its database."""

import logging
from contextlib import closing
from pathlib import Path
from time import monotonic
from typing import Any
from unittest.mock import Mock

import apsw
import pytest

from pyrqlite import Connection
from pyrqlite._cluster.failover import send_request
from pyrqlite._database.delivery import backup_request
from pyrqlite._database.system_tables import capture_triggers
from pyrqlite._replica import download, log_applier
from pyrqlite._transport.sans_io import Flow, Request, Response, ResponseLost, Send, intercept
from tests.support.clients import query
from tests.support.meter import count_requests
from tests.support.plain_http import send_once
from tests.support.replica_sites import ROWS, Site, downloads, from_replica, poll_next, replica_of
from tests.support.rqlited import wait_until


def some_rounds(connection: Connection) -> None:
    """Wait for several polls, each of which could start a download."""
    for _ in range(4):
        replica_of(connection).ask(0).wait(60)


def test_creating_system_tables_needs_no_download(site: Site) -> None:
    connection, sent = site.warm()
    for statement in (
        *["BEGIN", "INSERT INTO t (n) VALUES (1)", "COMMIT"] * 3,
        *["BEGIN IMMEDIATE", "UPDATE t SET n = 2", "COMMIT"],
        "INSERT INTO t VALUES (1, 3) ON CONFLICT DO UPDATE SET n = excluded.n",
    ):
        connection.execute(statement)
    site.assert_same(connection)
    assert not downloads(sent)


def test_thousands_of_changes_need_no_download(any_site: Site) -> None:
    connection, sent = any_site.warm()
    any_site.without_driver(
        "WITH n(i) AS (SELECT 2 UNION ALL SELECT i + 1 FROM n LIMIT 9000) INSERT INTO t SELECT i, i FROM n"
    )
    any_site.assert_same(connection)
    assert not downloads(sent)


@pytest.mark.parametrize("is_new", [True, False], ids=["a new database", "a replica in use"])
def test_series_of_migrations_needs_one_download(
    site: Site, monkeypatch: pytest.MonkeyPatch, is_new: bool
) -> None:
    skipped = [0.0]
    monkeypatch.setattr(log_applier, "STABLE_SCHEMA_SECONDS", 1000.0)
    monkeypatch.setattr(log_applier, "monotonic", lambda: monotonic() + sum(skipped))
    connection = site.connect() if is_new else site.warm()[0]
    sent = count_requests(connection)
    connection.execute("DROP TABLE t")
    query(connection, "SELECT name FROM sqlite_schema")
    for table in "abt":
        some_rounds(connection)
        connection.execute(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY)")
        assert query(connection, f"SELECT * FROM {table}") == []
        some_rounds(connection)
        skipped.append(600)
    assert not downloads(sent)
    skipped.append(600)
    site.assert_same(connection)
    assert downloads(sent) == 1


def test_connection_timeout_does_not_limit_download(any_site: Site) -> None:
    connection = any_site.connect(timeout=20)
    sent = count_requests(connection)
    from_replica(connection)
    assert [request.timeout for request in sent.requests if request.path == "/db/backup"] == [600]


def test_download_waits_for_another_backup(any_site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    refusals = [b'CAS conflict: currently held by owner "backup" for 2s'] * 2

    def refuse_twice(flow: Flow[Response]) -> Flow[Response]:
        def perform(operation: Any) -> Flow[Any]:
            if refusals and isinstance(operation, Send) and operation.request.path == "/db/backup":
                return Response(500, {}, refusals.pop(), operation.node)
            return (yield operation)

        return intercept(flow, perform)

    monkeypatch.setattr(download, "send_request", lambda *given: refuse_twice(send_request(*given)))
    monkeypatch.setattr(backup_request, "_FIRST_BACKOFF", 0)
    attempt = Mock(wraps=download.download)
    monkeypatch.setattr(log_applier, "download", attempt)

    assert from_replica(any_site.connect()) == [(1, 0)]
    assert refusals == []
    assert attempt.call_count == 1


def test_lost_download_is_not_retried_while_node_may_be_copying(
    any_site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    def lose_after_a_minute(request: Request) -> None:
        if request.path == "/db/backup":
            monkeypatch.setattr(log_applier, "monotonic", lambda: monotonic() + 60)
            raise ResponseLost("a proxy has closed the connection")

    connection = any_site.connect()
    sent = count_requests(connection)
    sent.before = lose_after_a_minute
    assert query(connection, ROWS) == [(1, 0)]
    some_rounds(connection)
    assert downloads(sent) == 1
    sent.before = lambda _: None
    monkeypatch.setattr(log_applier, "monotonic", lambda: monotonic() + 1000)
    any_site.assert_same(connection)


def test_after_last_close_only_a_read_starts_a_download(site: Site) -> None:
    connection, sent = site.warm()
    replica = replica_of(connection)
    connection.close()
    site.writer.admin.untrack()
    for _ in range(4):
        replica.ask(1 << 62).wait(60)
    assert query(site.writer, "SELECT name FROM sqlite_schema WHERE type = 'trigger'") == []
    assert not downloads(sent)

    def serve_request() -> bool:
        with closing(site.connect()) as brief:
            before = replica.reader.hits
            return query(brief, ROWS) == [(1, 0)] and replica.reader.hits > before

    with pytest.MonkeyPatch.context() as patch:
        # Simulate a poller that never sees an open connection.
        patch.setattr(log_applier, "has_connections", lambda _: False)
        wait_until(serve_request, what="the replica answers")
    assert downloads(sent) == 1


def test_newer_trigger_format_causes_no_download(any_site: Site) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(capture_triggers, "FORMAT", capture_triggers.FORMAT + 1)
        any_site.writer.admin.track()
    connection = any_site.connect(level="none")
    assert query(connection, ROWS) == [(1, 0)]
    sent = count_requests(connection)
    poll_next(connection)
    some_rounds(connection)
    assert "upgrade pyrqlite" in str(replica_of(connection).problem)
    assert set(sent.paths) == {"/db/query"}
    assert not any("level=strong" in request.target for request in sent.requests)


def test_first_download_is_logged_as_info(
    any_site: Site, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(log_applier, "STABLE_SCHEMA_SECONDS", 1e6)
    caplog.set_level(logging.INFO, "pyrqlite")
    any_site.writer.execute("DROP TABLE t")
    query(any_site.connect(), "SELECT name FROM sqlite_schema")
    assert [record.levelname for record in caplog.records if "replica" in record.message] == [
        "INFO"
    ]


def test_untracked_table_is_purged_from_replica(site: Site) -> None:
    site.writer.executescript("""
        CREATE TABLE upload (name TEXT PRIMARY KEY, body);
        CREATE TABLE loose (n);
    """)
    site.without_driver("INSERT INTO loose (rowid, n) VALUES (5, 5), (9, 9)")
    site.writer.admin.track()
    site.writer.execute("INSERT INTO upload VALUES ('left out', zeroblob(1000000))")
    site.warm()
    site.writer.admin.untrack("upload")
    connection, _ = site.warm()
    connection.execute("DELETE FROM loose WHERE n = 5")
    site.assert_same(connection, "SELECT n FROM loose")
    content = b"".join(map(Path.read_bytes, site.path.parent.iterdir()))
    assert len(content) < 200_000
    assert not content.count(b"left out")


def test_untracked_table_is_purged_despite_unknown_collation(
    any_site: Site, tmp_path: Path
) -> None:
    with closing(apsw.Connection(str(tmp_path / "source.db"))) as source:
        source.create_collation("of_server", lambda *_: 0)
        source.execute("""
            CREATE TABLE t (id INTEGER PRIMARY KEY, n);
            CREATE TABLE sorted (id INTEGER PRIMARY KEY, word COLLATE of_server);
            CREATE TABLE upload AS SELECT replace(hex(zeroblob(50000)), '00', 'secret') AS body;
        """)
    send_once(any_site.url, "POST", "/db/load", (tmp_path / "source.db").read_bytes())
    any_site.writer.admin.track()
    any_site.writer.admin.untrack("upload")
    any_site.warm()
    assert not any_site.path.read_bytes().count(b"secret")
