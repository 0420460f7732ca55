"""A lingering helper answers queries without opening its file, and notices each change to it."""

import json
import os
import shutil
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._database.state.database import forget_clusters
from rqlite_embedded import helper, lingering
from rqlite_embedded._api import statements
from rqlite_embedded._store.database import EmbeddedDatabase
from rqlite_embedded._store.open_files import OpenFiles

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="Windows has no helper")

NOTES = "SELECT body FROM note"


@pytest.fixture(autouse=True)
def _in_folder_with_files(tmp_path, monkeypatch):
    folder = tmp_path / "a %41?#"  # these characters have a meaning in a URI
    folder.mkdir()
    monkeypatch.chdir(folder)
    for name, body in (("app.db", "first"), ("backup.db", "saved")):
        run_sqlite3(f"PRAGMA journal_mode = WAL; CREATE TABLE note AS SELECT '{body}' body", name)


def run_sqlite3(script, path="app.db"):
    with closing(sqlite3.connect(path)) as file:
        file.executescript(script)


def is_open():
    return Path("app.db-wal").exists()


@pytest.fixture
def service():
    """Return a helper's service in this process, whose file is closed."""
    with closing(EmbeddedDatabase("app.db")) as database:
        service = lingering.LingeringService(database)
        service.url = "http://127.0.0.1:1"
        send(service, "GET", "/readyz?close")
        yield service


def send(service, method, target, body=b""):
    service.credentials = None
    status, _, chunks = service.stream(method, target, {}, body, None)
    return status, b"".join(chunks)


def column(service, sql=NOTES, level="weak"):
    _, body = send(service, "POST", f"/db/query?level={level}", json.dumps([sql]).encode())
    return [value for [value] in json.loads(body)["results"][0]["values"]]


def test_requests_that_only_read_leave_the_file_closed(monkeypatch, request):
    stay = "sys.modules['rqlite_embedded.lingering'].LINGER_SECONDS = 600; serve(*"
    monkeypatch.setattr(helper, "_PROGRAM", helper._PROGRAM.replace("serve(*", stay))
    request.addfinalizer(forget_clusters)

    def visit(sql):
        with closing(pyrqlite.connect("file:app.db", autocommit=True)) as connection:
            return [body for (body,) in connection.execute(sql)], is_open()

    assert visit("UPDATE note SET body = 'wrong' RETURNING body") == (["wrong"], True)
    assert visit(NOTES) == (["wrong"], False)

    shutil.copyfile("backup.db", "app.db")
    assert visit(NOTES) == (["saved"], True)
    assert visit(NOTES) == (["saved"], False)
    assert visit("INSERT INTO note VALUES ('new') RETURNING body") == (["new"], True)
    assert visit(NOTES) == (["saved", "new"], False)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("sql", "level", "expected", "opens"),
    [
        (NOTES, "linearizable", "first", False),
        (NOTES, "strong", "first", True),
        ("SELECT * FROM pragma_JOURNAL_MODE", "weak", "wal", True),
        ("SELECT count(*) FROM pragma_data_version", "weak", 1, True),
    ],
)
def test_file_is_opened_for_what_needs_its_wal_or_its_lock(service, sql, level, expected, opens):
    assert column(service, sql, level) == [expected]
    assert is_open() is opens


def test_commit_in_the_wal_of_another_program_is_read(service):
    assert column(service) == ["first"]
    with closing(sqlite3.connect("app.db", isolation_level=None)) as other:
        other.execute("UPDATE note SET body = 'later'")
        assert column(service) == ["later"]


def test_write_that_was_interrupted_just_before_the_seal_is_rolled_back(service, monkeypatch):
    seal = OpenFiles.seal

    def crash_and_seal(files):
        with closing(sqlite3.connect("backup.db")) as other:
            other.executescript("""
                PRAGMA journal_mode = DELETE; PRAGMA cache_size = 1; BEGIN;
                UPDATE note SET body = 'wrong'; CREATE TABLE spill AS SELECT zeroblob(1e6);
            """)
            shutil.copyfile("backup.db", "app.db")
            shutil.copyfile("backup.db-journal", "app.db-journal")
        return seal(files)

    monkeypatch.setattr(OpenFiles, "seal", crash_and_seal)
    column(service, level="strong")
    send(service, "GET", "/readyz?close")

    assert column(service) == ["saved"]


def test_query_runs_again_if_the_file_has_changed_meanwhile(service, monkeypatch):
    run_queries = statements.run_queries

    def run_and_change(*arguments):
        monkeypatch.setattr(statements, "run_queries", run_queries)
        results = run_queries(*arguments)
        run_sqlite3("UPDATE note SET body = 'later'")
        return results

    monkeypatch.setattr(statements, "run_queries", run_and_change)
    assert column(service) == ["later"]


def test_query_runs_again_if_it_has_failed_on_a_half_written_file(service, monkeypatch):
    open_reader = service.database._open_reader

    def open_during_a_copy():
        monkeypatch.setattr(service.database, "_open_reader", open_reader)
        Path("app.db").write_bytes(b"no database" * 100)
        try:
            return open_reader()
        finally:
            shutil.copyfile("backup.db", "app.db")

    monkeypatch.setattr(service.database, "_open_reader", open_during_a_copy)
    assert column(service) == ["saved"]


@pytest.mark.every_case
@pytest.mark.parametrize("is_replaced", [True, False], ids=["replaced", "deleted"])
def test_connection_goes_on_reading_a_file_that_is_gone(service, is_replaced):
    assert column(service) == ["first"]
    os.remove("app.db")
    if is_replaced:
        os.replace("backup.db", "app.db")

    assert column(service) == ["first"]
    status, body = send(service, "POST", "/db/execute", b'["DELETE FROM note"]')
    assert (status, b"was moved" in body, is_open()) == (500, True, False)
    assert column(service) == ["first"]


def test_file_that_was_changed_and_replaced_is_neither_read_nor_opened(service):
    assert column(service) == ["first"]
    run_sqlite3("UPDATE note SET body = 'later'")
    os.replace("backup.db", "app.db")

    status, body = send(service, "POST", "/db/query", json.dumps([NOTES]).encode())
    assert (status, b"was moved" in body, is_open()) == (500, True, False)


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_helper_stays_in_a_renamed_folder_until_its_file_is_gone(service, monkeypatch, tmp_path):
    monkeypatch.setattr(lingering, "LINGER_SECONDS", -1)
    assert not service.is_needed()

    os.rename(os.getcwd(), tmp_path / "renamed")
    assert service.is_needed()
    assert (column(service), is_open()) == (["first"], False)

    send(service, "GET", "/readyz?close")
    os.remove("app.db")
    assert not service.is_needed()


@pytest.mark.every_case
@pytest.mark.parametrize(("seconds", "shift"), [(1, 0), (4_000_000_000, 1)], ids=["old", "recent"])
def test_only_a_recent_time_is_set_back(seconds, shift):
    os.utime("app.db", (seconds, seconds))
    files = OpenFiles("app.db")

    assert files.is_complete(files.seal())
    assert os.stat("app.db").st_mtime_ns == seconds * 10**9 - shift


def test_recent_time_that_cannot_be_set_back_is_not_trusted(monkeypatch):
    os.utime("app.db", (4_000_000_000, 4_000_000_000))
    monkeypatch.setattr(os, "utime", lambda *arguments, **options: None)
    files = OpenFiles("app.db")

    assert not files.is_complete(files.seal())
