"""Only a file that controls its own transactions loads a statement that FAIL has stopped."""

import sys
from pathlib import Path

import pytest

from pyrqlite._cli import main
from tests.support.clients import Connect, query
from tests.support.servers import RunningServer

SCHEMA = """
    CREATE TABLE star (name);
    CREATE TRIGGER named BEFORE INSERT ON star WHEN new.name IS NULL
    BEGIN SELECT RAISE(FAIL, 'a star needs a name'); END;
"""
PARTIAL = "INSERT INTO star VALUES ('Vega'), (NULL);"


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ([".read partial.sql"], [("Vega",)]),
        ([PARTIAL], []),
        (
            ["BEGIN;", "INSERT INTO star VALUES ('Sun');", ".read partial.sql", "COMMIT;"],
            [("Sun",)],
        ),
    ],
    ids=["file", "typed", "file in a transaction"],
)
def test_rows_before_the_error(
    server: RunningServer,
    connect_autocommit: Connect,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    typed: list[str],
    expected: list[tuple[str]],
) -> None:
    connection = connect_autocommit(server.url)
    connection.executescript(SCHEMA)
    lines = iter([*typed, ".quit"])
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr("builtins.input", lambda prompt: next(lines))
    Path("partial.sql").write_text(PARTIAL)

    assert main(["shell", server.url]) == 0

    assert "a star needs a name" in capsys.readouterr().err
    assert query(connection, "SELECT name FROM star") == expected
