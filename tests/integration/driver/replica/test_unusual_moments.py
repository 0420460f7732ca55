"""The replica of an in-process database, of one that loses its log, and after an interrupt."""

from contextlib import closing

import pytest

import pyrqlite
from tests.support.clients import query
from tests.support.meter import count_requests
from tests.support.replica_sites import ROWS, downloads, from_replica


def test_replica_of_an_embedded_database(tmp_path):
    options = {"autocommit": True, "replica": str(tmp_path / "replica.db")}
    with closing(pyrqlite.connect(f"file:{tmp_path / 'app.db'}", **options)) as connection:
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, n)")
        assert from_replica(connection) == []

        connection.execute("INSERT INTO t VALUES (1, 5)")
        assert from_replica(connection) == [(1, 5)]


def test_tables_are_untracked_just_before_the_download(any_site, caplog):
    connection = any_site.connect()
    sent = count_requests(connection)

    def untrack_once(request):
        if request.path == "/db/backup" and downloads(sent) == 1:
            any_site.writer.admin.untrack()

    sent.before = untrack_once

    any_site.assert_same(connection)
    assert downloads(sent) == 2
    assert "is not up to date:" not in caplog.text


def test_read_from_the_replica_reports_an_interrupted_write(any_site, monkeypatch):
    connection, sent = any_site.warm()
    other = any_site.connect()
    connection.execute("UPDATE t SET n = 1")
    send = sent.inner.send

    def interrupt_after_the_write(node, request):
        response = send(node, request)
        if b"n = 2" in (request.body or b""):
            raise KeyboardInterrupt
        return response

    with monkeypatch.context() as patch:
        patch.setattr(sent.inner, "send", interrupt_after_the_write)
        with pytest.raises(KeyboardInterrupt):
            connection.execute("UPDATE t SET n = 2")
    assert from_replica(other) == [(1, 2)]

    with pytest.raises(pyrqlite.OutcomeUnknownError):
        query(connection, ROWS)
