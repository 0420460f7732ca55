"""`pyrqlite shell --readonly`."""

import io
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._cli import main
from tests.support.clients import query
from tests.support.plain_http import post

DUMP = "CREATE TABLE new (a);" + "INSERT INTO new VALUES (1);" * 100


@pytest.fixture
def db(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("RQLITE_URL", server.url)
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.executescript("CREATE TABLE star (name); INSERT INTO star VALUES ('Vega')")
        yield connection


def contents(db):
    names = [name for (name,) in query(db, "SELECT name FROM sqlite_schema WHERE type = 'table'")]
    reads = ["SELECT * FROM sqlite_schema", "PRAGMA user_version"]
    return [query(db, sql) for sql in reads + [f"SELECT * FROM {name}" for name in names]]


@pytest.mark.every_case
@pytest.mark.parametrize(
    "script",
    [
        "DELETE FROM star RETURNING name",
        "PRAGMA query_only = OFF; DELETE FROM star",
        "BEGIN IMMEDIATE; DELETE FROM star; COMMIT",
        "PRAGMA user_version = 7",
        "ANALYZE",
        "VACUUM",
        "SELECT * FROM star FOR UPDATE",
        ".import in.csv star",
        ".import in.csv new",
        ".read dump.sql",
    ],
)
def test_write_is_refused(db, capsys, script):
    Path("in.csv").write_text("name\nMira\n")
    Path("dump.sql").write_text(DUMP)
    before = contents(db)

    assert main(["shell", "--readonly", script]) == 1

    assert "readonly database" in capsys.readouterr().err
    assert contents(db) == before


def test_missing_file_is_not_created(tmp_path, capsys):
    assert main(["shell", f"file:{tmp_path / 'typo.db'}", "--readonly", "SELECT 1"]) == 1

    assert "does not exist" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


def test_triggers_of_tracked_tables_are_not_renewed(db, server, capsys):
    db.admin.track("star")
    post(server.url, "/db/execute", ["ALTER TABLE star ADD COLUMN magnitude"])
    triggers = "SELECT sql FROM sqlite_schema WHERE type = 'trigger'"
    before = post(server.url, "/db/query", [triggers])
    db.close()  # the shell would share its schema cache

    assert main(["shell", "--readonly", "--mode=list", "BEGIN; SELECT * FROM star; COMMIT"]) == 0

    assert capsys.readouterr().out == "Vega|\n"
    assert post(server.url, "/db/query", [triggers]) == before


def test_no_lock_follows_a_conflict(db, capsys, monkeypatch):
    seen = []

    def typed():
        yield "BEGIN; SELECT * FROM star;"
        db.execute("UPDATE star SET name = 'Mira'")
        yield "SELECT * FROM star;"
        yield "ROLLBACK;"
        seen.append(contents(db))
        yield "BEGIN; SELECT * FROM star;"
        seen.append(contents(db))
        yield ".quit"

    lines = typed()
    keyboard = io.StringIO()
    keyboard.isatty = lambda: True
    monkeypatch.setattr("sys.stdin", keyboard)
    monkeypatch.setattr("builtins.input", lambda _: next(lines))

    assert main(["shell", "--readonly"]) == 0

    assert "database is locked" in capsys.readouterr().err
    assert seen[0] == seen[1]
