"""`VACUUM INTO` writes a local file, with the results and errors of the standard module."""

import sqlite3 as standard
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from pyrqlite import NotSupportedError, OperationalError, sqlite3
from pyrqlite._transport.sans_io import Flow
from pyrqlite.admin._backup import backup_and_load
from tests.support.servers import RunningServer

SCHEMA = """
CREATE TABLE job (id INTEGER PRIMARY KEY, name TEXT);
CREATE INDEX job_name ON job (name);
INSERT INTO job (id, name) VALUES (7, 'copy');
"""
Action = Callable[[Any], Any]


@pytest.fixture
def jobs(
    server: RunningServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[sqlite3.Connection]:
    folder = tmp_path / "work"
    folder.mkdir()
    monkeypatch.chdir(folder)
    with closing(sqlite3.connect(server.url)) as connection:
        connection.executescript(SCHEMA)
        # A transaction creates the driver's own tables, which the copy must not have.
        with connection:
            connection.execute("UPDATE job SET name = name")
        yield connection


def content(path: Path) -> Any:
    data = path.read_bytes()
    if not data.startswith(b"SQLite format"):
        return data
    with closing(standard.connect(path)) as copy:
        return list(copy.iterdump()), copy.execute("PRAGMA journal_mode").fetchall()


def outcome(connection: Any, action: Action) -> Any:
    """Return the action's result or error and the files that it leaves, and remove the files."""
    result: Any
    try:
        cursor = action(connection)
        result = (cursor.fetchall(), cursor.description, cursor.rowcount)
    except standard.Error as error:
        kind = next(c for c in type(error).__mro__ if c.__module__ == "sqlite3")
        result = (kind, str(error))
    in_transaction = connection.in_transaction
    connection.rollback()

    files = {path.name: content(path) for path in sorted(Path().iterdir())}
    for name in files:
        Path(name).unlink()
    return result, in_transaction, files


def assert_as_standard(connection: sqlite3.Connection, action: Action) -> None:
    with closing(standard.connect(":memory:", uri=True)) as oracle:
        oracle.executescript(SCHEMA)
        assert outcome(connection, action) == outcome(oracle, action)


@pytest.mark.parametrize(
    ("sql", "parameters"),
    [
        ("VACUUM INTO 'it''s.db'", ()),
        ("/* nightly */ vacuum MAIN into 'copy.db'; -- done", ()),
        ("VACUUM \"main\" INTO ('copy.db')", ()),
        ("VACUUM INTO ?", ("copy.db",)),
        ("VACUUM INTO :name || '.db'", {"name": "Zoë"}),
        ("VACUUM INTO ?2 || ?1", (".db", "copy")),
        ("VACUUM INTO (SELECT name || '.db' FROM job)", ()),
        ("VACUUM INTO 'file:a%20b.db?mode=rwc'", ()),
        ("VACUUM INTO ''", ()),
        ("VACUUM INTO ':memory:'", ()),
        ("VACUUM INTO NULL", ()),
        ("VACUUM INTO ?", (5,)),
        ("VACUUM INTO ?", (b"copy.db",)),
        ("VACUUM INTO name", ()),
        ("VACUUM INTO 'missing/copy.db'", ()),
        ("VACUUM INTO '.'", ()),
    ],
)
def test_file_names(jobs: sqlite3.Connection, sql: str, parameters: Any) -> None:
    assert_as_standard(jobs, lambda connection: connection.execute(sql, parameters))


@pytest.mark.parametrize(
    "script",
    [
        "INSERT INTO job (name) VALUES ('a'); VACUUM INTO 'a.db'; DELETE FROM job; VACUUM INTO 'b.db'",
        "VACUUM INTO 'a.db'; DELETE FROM job; VACUUM INTO 'a.db'; VACUUM INTO 'b.db'",
        "BEGIN; DELETE FROM job; COMMIT; VACUUM INTO 'a.db'",
        "BEGIN; DELETE FROM job; VACUUM INTO 'a.db'; COMMIT",
    ],
)
def test_scripts(jobs: sqlite3.Connection, script: str) -> None:
    def action(connection: Any) -> Any:
        connection.execute("INSERT INTO job (name) VALUES ('committed by the script')")
        return connection.executescript(script)

    assert_as_standard(jobs, action)


@pytest.mark.parametrize("first", ["BEGIN", "SAVEPOINT a", "DELETE FROM job", "SELECT 1"])
def test_after_another_statement(jobs: sqlite3.Connection, first: str) -> None:
    def action(connection: Any) -> Any:
        return connection.execute(first).execute("VACUUM INTO 'copy.db'")

    assert_as_standard(jobs, action)


def test_without_autocommit(jobs: sqlite3.Connection, server: RunningServer) -> None:
    with closing(sqlite3.connect(server.url, autocommit=False)) as connection:
        for run in (connection.execute, connection.executescript):
            with pytest.raises(OperationalError, match="cannot VACUUM from within a transaction"):
                run("VACUUM INTO 'copy.db'")
    assert list(Path().iterdir()) == []


@pytest.mark.parametrize("existing", ["empty", "text", "database"])
def test_existing_file(jobs: sqlite3.Connection, existing: str) -> None:
    def action(connection: Any) -> Any:
        Path("copy.db").write_text("some notes" if existing == "text" else "")
        if existing == "database":
            with closing(standard.connect("copy.db")) as old:
                old.execute("CREATE TABLE yesterday (a)")
        return connection.execute("VACUUM INTO 'copy.db'")

    assert_as_standard(jobs, action)


def test_empty_file_is_written_in_place(jobs: sqlite3.Connection) -> None:
    with open("copy.db", "w+b") as file:
        jobs.execute("VACUUM INTO 'copy.db'")
        assert file.read().startswith(b"SQLite format")


@pytest.mark.parametrize("exists", [False, True])
def test_failed_download(
    jobs: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch, exists: bool
) -> None:
    def fail(*_: Any) -> Flow[int]:
        # Nobody else can create a database there during the download.
        with (
            closing(standard.connect("copy.db", timeout=0)) as other,
            pytest.raises(standard.OperationalError, match="locked"),
        ):
            other.execute("CREATE TABLE other (a)")
        raise OperationalError("the backup is incomplete")

    monkeypatch.setattr(backup_and_load, "backup", fail)
    if exists:
        Path("copy.db").touch()

    _, _, files = outcome(jobs, lambda connection: connection.execute("VACUUM INTO 'copy.db'"))
    assert files == ({"copy.db": b""} if exists else {})


def test_redirected_database(jobs: sqlite3.Connection, server: RunningServer) -> None:
    with sqlite3.redirect("app.db", server.url):
        placeholder = Path("app.db").read_bytes()
        with closing(standard.connect("file:app.db?mode=ro", uri=True)) as connection:
            connection.execute("VACUUM INTO 'copy.db'")
            with pytest.raises(standard.OperationalError, match="output file already exists"):
                connection.execute("VACUUM INTO 'app.db'")
        assert Path("app.db").read_bytes() == placeholder

    with closing(standard.connect("copy.db")) as copy:
        assert copy.execute("SELECT id, name FROM job").fetchall() == [(7, "copy")]


def test_target_redirected_to_an_empty_cluster(server: RunningServer, tmp_path: Path) -> None:
    path = tmp_path / "app.db"
    with sqlite3.redirect(path, server.url), closing(sqlite3.connect(":memory:")) as source:
        with pytest.raises(NotSupportedError, match="is redirected"):
            source.execute("VACUUM INTO ?", (str(path),))
        assert not path.exists()
