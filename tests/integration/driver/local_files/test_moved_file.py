"""A `file:` database that is deleted, moved or replaced while it is open loses no commit."""

import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from unittest import mock

import pytest

import pyrqlite
from pyrqlite._database import schema_loader
from rqlite_embedded import EmbeddedServer, helper, open_database
from tests.support.rqlited import wait_until

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="an open file cannot be moved")

NOTES = "SELECT body FROM note"
WRITE = "CREATE TABLE IF NOT EXISTS note (body); INSERT INTO note VALUES ('new')"


@pytest.fixture
def old(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with closing(pyrqlite.connect("file:app.db", autocommit=True)) as connection:
        connection.executescript("CREATE TABLE note (body); INSERT INTO note VALUES ('old')")
        yield connection


def notes_in(path):
    with closing(sqlite3.connect(path)) as file:
        return [body for (body,) in file.execute(NOTES)]


def delete_all():
    for file in Path().glob("app.db*"):
        file.unlink()


def restore():
    with closing(sqlite3.connect("backup.db")) as backup:
        backup.executescript("CREATE TABLE note (body); INSERT INTO note VALUES ('restored')")
    os.replace("backup.db", "app.db")


def write_here():
    with closing(pyrqlite.connect("file:app.db", autocommit=True)) as new:
        new.executescript(WRITE)


def write_elsewhere():
    script = f"import pyrqlite; pyrqlite.connect('file:app.db').executescript({WRITE!r})"
    script = script.replace("app.db'", "app.db', autocommit=True")
    subprocess.run([sys.executable, "-c", script], check=True, timeout=120)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("change", "write", "expected"),
    [
        (delete_all, write_here, ["new"]),
        (lambda: os.remove("app.db"), write_elsewhere, ["new"]),
        (restore, write_here, ["restored", "new"]),
    ],
    ids=["all deleted", "deleted", "replaced"],
)
def test_new_connection_opens_what_is_at_the_path(old, change, write, expected):
    change()
    write()

    assert old.execute(NOTES).fetchall() == [("old",)]
    for options in ({}, {"queue": True}):
        with pytest.raises(pyrqlite.OperationalError, match="was moved") as caught:
            old.execute("INSERT INTO note VALUES ('lost')", **options)
        assert caught.value.sqlite_errorname == "SQLITE_READONLY_DBMOVED"

    old.close()
    assert notes_in("app.db") == expected


def test_moved_file_has_all_commits(old):
    os.rename("app.db", "moved.db")
    old.close()

    assert notes_in("moved.db") == ["old"]
    assert not list(Path().glob("app.db*"))


def test_file_that_is_moved_back_serves_new_connections(old):
    os.rename("app.db", "moved.db")
    wait_until(lambda: not Path("app.db-lock").exists(), what="the server has left the path")
    os.rename("moved.db", "app.db")

    write_here()
    assert notes_in("app.db") == ["old", "new"]


def test_old_connection_does_not_follow_a_takeover_to_another_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with open_database("app.db"):
        old = pyrqlite.connect("file:app.db", autocommit=True)
    restore()

    with closing(old), pytest.raises(pyrqlite.OperationalError, match="was moved"):
        old.executescript(WRITE)
    assert notes_in("app.db") == ["restored"]


def test_server_refuses_writes_to_a_deleted_file(tmp_path):
    with (
        EmbeddedServer(tmp_path) as server,
        closing(pyrqlite.connect(server.url, autocommit=True)) as connection,
    ):
        connection.executescript(WRITE)
        os.remove(tmp_path / "db.sqlite")
        with pytest.raises(pyrqlite.OperationalError, match="was moved"):
            connection.execute("INSERT INTO note VALUES ('lost')")


def test_closed_file_is_free_for_another_server_and_then_for_the_driver(old):
    old.close()
    with (
        EmbeddedServer("file:app.db") as server,
        closing(pyrqlite.connect(server.url, autocommit=True)) as connection,
    ):
        connection.execute("ALTER TABLE note ADD day DEFAULT 1")

    with closing(pyrqlite.connect("file:app.db", autocommit=True)) as new:
        new.execute("INSERT INTO note VALUES ('new', 2)")
        assert new.execute("SELECT * FROM note").fetchall() == [("old", 1), ("new", 2)]


def test_next_connection_gets_its_own_settings(old):
    old.close()
    with closing(pyrqlite.connect("file:app.db", embedded={"extensions": True})) as new:
        assert new.execute("SELECT 'a' REGEXP 'a'").fetchall() == [(1,)]


def test_schema_is_checked_only_if_the_closed_file_has_changed(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def read():
        with closing(pyrqlite.connect("file:app.db")) as connection:
            return connection.execute("SELECT * FROM t WHERE id = 1").description[1][0]

    for name, column in (("app.db", "a"), ("backup.db", "b")):
        with closing(sqlite3.connect(name)) as file:
            file.execute(f"CREATE TABLE t (id INTEGER PRIMARY KEY, {column})")
    assert read() == "a"

    with mock.patch.object(schema_loader, "send_query", wraps=schema_loader.send_query) as check:
        assert read() == "a"
    assert not check.called

    shutil.copyfile("backup.db", "app.db")  # in place, and with the same schema_version
    assert read() == "b"


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
@pytest.mark.every_case
@pytest.mark.parametrize("has_visitor", [False, True])
def test_writes_follow_a_renamed_folder(tmp_path, monkeypatch, has_visitor):
    monkeypatch.chdir(tmp_path)
    hurry = "sys.modules['rqlite_embedded.lingering'].LINGER_SECONDS = 0.001; serve(*"
    monkeypatch.setattr(helper, "_PROGRAM", helper._PROGRAM.replace("serve(*", hurry))
    os.mkdir("before")

    with closing(pyrqlite.connect("file:before/app.db", autocommit=True)) as old:
        old.executescript(WRITE)
        os.rename("before", "after")
        old.execute("INSERT INTO note VALUES ('renamed')")

        if has_visitor:
            with closing(pyrqlite.connect("file:after/app.db")) as visitor:
                assert visitor.execute(NOTES).fetchall() == [("new",), ("renamed",)]
        os.mkdir("before")
        with closing(pyrqlite.connect("file:before/app.db", autocommit=True)) as new:
            new.executescript(WRITE)
        old.execute("INSERT INTO note VALUES ('last')")

    assert notes_in(shutil.copy("after/app.db", "copy.db")) == ["new", "renamed", "last"]
    assert notes_in("before/app.db") == ["new"]


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_server_follows_a_renamed_folder(tmp_path):
    with (
        EmbeddedServer(tmp_path / "before") as server,
        closing(pyrqlite.connect(server.url, autocommit=True)) as connection,
    ):
        os.rename(tmp_path / "before", tmp_path / "after")
        connection.executescript(WRITE)
        connection.admin.backup(tmp_path / "backup.db")

    assert notes_in(tmp_path / "backup.db") == ["new"]
    assert notes_in(shutil.copy(tmp_path / "after/db.sqlite", tmp_path / "copy.db")) == ["new"]
