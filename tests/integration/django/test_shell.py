"""`dbshell` runs typed and piped SQL through the driver."""

import io
import os
from collections.abc import Iterator
from contextlib import closing, nullcontext
from pathlib import Path
from unittest import mock

import pytest
from django.core.management import CommandError, call_command

import pyrqlite
from pyrqlite import Connection
from tests.support.clients import query
from tests.support.django_project.databases import use

Capture = pytest.CaptureFixture[str]

SCHEMA = """
    CREATE TABLE shop (id INTEGER PRIMARY KEY, token);
    CREATE TABLE till (shop REFERENCES shop ON DELETE CASCADE);
    INSERT INTO shop (id) VALUES (1);
    INSERT INTO till VALUES (1);
"""
MIGRATION = """
    BEGIN; -- a rebuild; it's first
    CREATE TABLE next (id INTEGER PRIMARY KEY, token TEXT); INSERT INTO next SELECT * FROM shop;
    DROP TABLE shop; ALTER TABLE next
        RENAME TO shop;
    COMMIT;
    /*
    DELETE FROM till;
    */
    CREATE TRIGGER draw AFTER INSERT ON shop BEGIN
        UPDATE shop SET token = hex(randomblob(8)) WHERE id = new.id;
    END;
    INSERT INTO shop (id) VALUES (2), (3);
    SELECT count(DISTINCT token), 'a;%', NULL, x'ff' FROM shop;
"""


@pytest.fixture(autouse=True)
def database(url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Connection]:
    monkeypatch.setattr("pyrqlite._cli.shell.line_editing._HISTORY", str(tmp_path / "history"))
    use("default", url)
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        yield connection
    use("default", ":memory:")


def pipe(sql: str) -> None:
    with mock.patch("sys.stdin", io.StringIO(sql)):
        call_command("dbshell")


def type_lines(*lines: str | type[KeyboardInterrupt]) -> None:
    with (
        mock.patch("sys.stdin", mock.Mock(isatty=lambda: True)),
        mock.patch("builtins.input", side_effect=[*lines, EOFError]),
    ):
        call_command("dbshell")


@pytest.mark.parametrize("source", ["piped", "typed", "argument"])
def test_migration(database: Connection, capsys: Capture, source: str) -> None:
    if source == "piped":
        pipe(MIGRATION)
    elif source == "typed":
        type_lines(*MIGRATION.splitlines())
    else:
        call_command("dbshell", MIGRATION)

    assert capsys.readouterr().out == "2|a;%||X'FF'\n"
    assert query(database, "SELECT * FROM till") == [(1,)]


def test_foreign_keys_can_be_enabled(database: Connection) -> None:
    pipe("PRAGMA foreign_keys = ON;\nDELETE FROM shop")

    assert query(database, "SELECT * FROM till") == []


def test_foreign_keys_match_the_greeting(database: Connection, capsys: Capture) -> None:
    type_lines("DELETE FROM shop;")

    assert "deletes can cascade" in capsys.readouterr().err
    assert query(database, "SELECT * FROM till") == []


def test_foreign_keys_can_be_disabled(database: Connection) -> None:
    pipe("PRAGMA foreign_keys = OFF;\nDELETE FROM shop")

    assert query(database, "SELECT * FROM till") == [(1,)]


def test_options_for_the_application_are_ignored(
    url: str, database: Connection, tmp_path: Path
) -> None:
    use("default", f"{url}?isolation_level=SERIALIZABLE", replica=tmp_path / "a", foreign_keys=True)

    pipe(MIGRATION)

    assert query(database, "SELECT * FROM till") == [(1,)]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("rest", "message"),
    [
        ("INSERT INTO shop (id) VALUES (1);\nCOMMIT;", "line 3: UNIQUE.*nothing was applied"),
        ("\n-- Two rows.\nSELECT 1; INSERT INTO shop (id)\nVALUES (2),\n(1);", "line 5: UNIQUE"),
        ("SELECT ';\n'; INSERT INTO shop (id) VALUES (1);", "line 4: UNIQUE"),
        (".quit\nCOMMIT;", "without COMMIT"),
        ("SELECT '\0';\nCOMMIT;", "null character"),
        ("SELECT 'a;\nCOMMIT;", "unrecognized token"),
        ("", "without COMMIT"),
    ],
)
def test_failed_script_is_rolled_back(database: Connection, rest: str, message: str) -> None:
    with pytest.raises(CommandError, match=message):
        pipe(f"BEGIN;\nDELETE FROM till;\n{rest}")

    assert query(database, "SELECT * FROM till") == [(1,)]


@pytest.mark.every_case
@pytest.mark.parametrize("is_typed", [False, True])
def test_quit(database: Connection, is_typed: bool) -> None:
    lines = ["/*", ".quit", "*/", "INSERT INTO shop VALUES (2, '", ".quit", "');"]
    lines += [".quit", "DELETE FROM shop;"]

    if is_typed:
        type_lines(*lines)
    else:
        pipe("\n".join(lines))

    assert query(database, "SELECT token FROM shop") == [(None,), ("\n.quit\n",)]


@pytest.mark.every_case
@pytest.mark.parametrize("rest", ["", "DELETE FROM till;"])
def test_closed_output(database: Connection, rest: str) -> None:
    reading_end, writing_end = os.pipe()
    os.close(reading_end)
    outcome = pytest.raises(CommandError, match=r"line 2: .* closed") if rest else nullcontext()

    with open(writing_end, "w") as output, mock.patch("sys.stdout", output), outcome:
        pipe(f"SELECT * FROM till;\n{rest}")

    assert query(database, "SELECT * FROM till") == [(1,)]


def test_typed_error_skips_the_rest_of_its_line(database: Connection, capsys: Capture) -> None:
    type_lines(
        "BEGIN; DELETE FROM till; SELECT x; COMMIT;", ".tables", "SELECT count(*) FROM till;"
    )

    printed = capsys.readouterr()
    assert printed.out == "shop\ntill\n0\n"
    assert "no such column" in printed.err
    assert "without COMMIT" in printed.err
    assert query(database, "SELECT * FROM till") == [(1,)]


def test_ctrl_c_and_ctrl_d_discard_an_unfinished_statement(database: Connection) -> None:
    unfinished = "DELETE FROM till"

    type_lines(
        "BEGIN; INSERT INTO till VALUES (1);", unfinished, KeyboardInterrupt, "COMMIT;", unfinished
    )

    assert query(database, "SELECT * FROM till") == [(1,), (1,)]


def test_interrupted_statement_ends_its_transaction(database: Connection, capsys: Capture) -> None:
    with mock.patch("pyrqlite._cli.shell.result_formats._plain", side_effect=KeyboardInterrupt):
        type_lines("BEGIN; DELETE FROM till;", "SELECT 1;", "INSERT INTO till VALUES (1);")

    assert "rolled back" in capsys.readouterr().err
    assert query(database, "SELECT * FROM till") == [(1,), (1,)]


def test_idle_transaction_lets_others_write(
    url: str, database: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyrqlite._database.leases._MAX_IDLE_SECONDS", 0.0)

    def type_line(prompt: str) -> str:
        if not typed:
            typed.append(prompt)
            return "BEGIN; UPDATE shop SET token = 'typed';"
        if prompt == "rqlite> ":
            raise EOFError

        with closing(pyrqlite.connect(url, autocommit=True, lock_timeout=10)) as other:
            other.execute("INSERT INTO till VALUES (NULL)")
        return "COMMIT;"

    typed: list[str] = []
    with (
        mock.patch("sys.stdin", mock.Mock(isatty=lambda: True)),
        mock.patch("builtins.input", type_line),
    ):
        call_command("dbshell")

    assert query(database, "SELECT token, (SELECT count(*) FROM till) FROM shop") == [("typed", 2)]


def test_terminal_gets_a_table(capsys: Capture) -> None:
    with mock.patch("sys.stdout.isatty", return_value=True):
        pipe("SELECT 7 AS answer;")

    assert "answer" in capsys.readouterr().out


def test_error_cannot_control_the_terminal() -> None:
    with pytest.raises(CommandError) as raised:
        pipe('SELECT * FROM "a\x1bb";')

    assert "no such table" in str(raised.value)
    assert "\x1b" not in str(raised.value)
