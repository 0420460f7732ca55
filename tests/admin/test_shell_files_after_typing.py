"""A file that is read at the prompt reports its own outcome, whatever ran before it."""

import sys
from pathlib import Path

import pytest

from pyrqlite._cli import main
from tests.support.servers import RunningServer


def test_failed_file_does_not_count_earlier_writes(
    server: RunningServer,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    lines = iter(["CREATE TABLE star (name NOT NULL);", ".read bad.sql", ".quit"])
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr("builtins.input", lambda prompt: next(lines))
    Path("bad.sql").write_text("BEGIN; INSERT INTO star VALUES (NULL); COMMIT;")

    assert main(["shell", server.url]) == 0

    assert "nothing was applied" in capsys.readouterr().err
