"""A file that is read at the prompt reports its own outcome, whatever ran before it."""

import sys
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._cli import main
from tests.support.clients import query

TABLE = "CREATE TABLE star (name NOT NULL);"
GOOD = "INSERT INTO star VALUES ('Vega');"
BAD = "INSERT INTO star VALUES (NULL);"


@pytest.fixture
def prompt(server, tmp_path, monkeypatch, capsys):
    """Type lines, of which one reads a file with `content`. Return the errors."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)

    def type_lines(typed, content):
        Path("file.sql").write_text(content)
        lines = iter([TABLE, *typed, ".quit"])
        monkeypatch.setattr("builtins.input", lambda prompt: next(lines))
        assert main(["shell", server.url]) == 0
        return capsys.readouterr().err

    return type_lines


def test_failed_file_does_not_count_earlier_writes(prompt):
    assert "nothing was applied" in prompt([".read file.sql"], f"BEGIN; {BAD} COMMIT;")


@pytest.mark.parametrize(
    ("content", "outcome"),
    [
        (f"{GOOD} {BAD}", "the transaction that was open before the file is not committed"),
        (f"COMMIT; {GOOD} {BAD}", "the statements before it were applied"),
    ],
)
def test_failed_file_in_a_typed_transaction(prompt, content, outcome):
    assert outcome in prompt(["BEGIN;", ".read file.sql", "ROLLBACK;"], content)


def test_file_may_leave_a_savepoint_in_a_typed_transaction(prompt, server, connect_autocommit):
    errors = prompt(["BEGIN;", ".read file.sql", "COMMIT;"], f"SAVEPOINT a; {GOOD}")

    assert "file.sql" not in errors
    assert query(connect_autocommit(server.url), "SELECT * FROM star") == [("Vega",)]


def test_interrupted_commit_of_a_typed_transaction(prompt, monkeypatch):
    execute = pyrqlite.Connection.execute

    def interrupt_after_commit(connection, sql, *arguments, **options):
        cursor = execute(connection, sql, *arguments, **options)
        if sql == "COMMIT":
            raise KeyboardInterrupt
        return cursor

    monkeypatch.setattr(pyrqlite.Connection, "execute", interrupt_after_commit)

    assert "it may still be applied" in prompt(["BEGIN;", GOOD, ".read file.sql"], "COMMIT;")


@pytest.mark.parametrize("rows", [1, 150], ids=["statements", "dump"])
def test_failed_file_does_not_affect_the_message_of_the_next(prompt, tmp_path, rows):
    (tmp_path / "next.sql").write_text("SELECT ?0;")
    content = "CREATE TABLE tag (name UNIQUE);" + "INSERT INTO tag VALUES (1);" * (rows + 1)

    errors = prompt([".read file.sql", ".read next.sql"], content)

    [message] = [line for line in errors.splitlines() if "next.sql" in line]
    assert "file.sql" not in message
    assert message.endswith("(nothing was applied)")
