"""A backup replaces an existing file and its journals, unless the file is in use."""

import asyncio
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import apsw
import pytest

import pyrqlite
import pyrqlite.aio
from pyrqlite._cli import main
from tests.support.servers import RunningServer


@pytest.fixture
def url(server: RunningServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    monkeypatch.chdir(tmp_path)
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.executescript("CREATE TABLE t (v); INSERT INTO t VALUES ('new')")
        yield server.url


def old_program(mode: str) -> closing[apsw.Connection]:
    """Open old.db, with a commit in its WAL or a transaction in its journal."""
    program = apsw.Connection("old.db")
    program.pragma("journal_mode", mode)
    program.execute("CREATE TABLE t (v); INSERT INTO t VALUES ('old'); PRAGMA cache_size = 1")
    if mode == "delete":
        program.execute("BEGIN; UPDATE t SET v = zeroblob(100000)")
    return closing(program)


def leave_files_of_killed_program(mode: str) -> None:
    with old_program(mode):
        for file in Path().glob("old.db*"):
            shutil.copy(file, file.name.replace("old", "backup"))


def assert_is_new() -> None:
    assert [file.name for file in Path().glob("*backup.db*")] == ["backup.db"]
    with closing(sqlite3.connect("backup.db")) as backup:
        assert backup.execute("SELECT v FROM t").fetchall() == [("new",)]


@pytest.mark.parametrize(
    ("command", "mode"), [("backup", "wal"), ("backup", "delete"), ("export", "wal")]
)
def test_commands_replace_files_only_after_confirmation(url: str, command: str, mode: str) -> None:
    leave_files_of_killed_program(mode)
    old = Path("backup.db").read_bytes()
    with pytest.raises(SystemExit, match="2"):
        main([command, url, "backup.db"])
    assert Path("backup.db").read_bytes() == old
    assert main([command, url, "backup.db", "--yes"]) == 0
    assert_is_new()


@pytest.mark.parametrize("old", [None, b"no database" * 100], ids=["deleted", "damaged"])
def test_orphaned_journals_are_removed(url: str, old: bytes | None) -> None:
    async def back_up() -> None:
        connection = await pyrqlite.aio.connect(url)
        await connection.admin.backup("backup.db")
        await connection.close()

    leave_files_of_killed_program("wal")
    Path("backup.db").unlink()
    if old is not None:
        Path("backup.db").write_bytes(old)
    asyncio.run(back_up())
    assert_is_new()


@pytest.mark.parametrize("mode", ["wal", "delete"])
def test_a_file_in_use_is_not_replaced(url: str, mode: str) -> None:
    with old_program(mode), closing(pyrqlite.connect(url)) as connection:
        files = set(Path().iterdir())
        with pytest.raises(pyrqlite.ProgrammingError, match="may be using"):
            connection.admin.backup("old.db")
        assert set(Path().iterdir()) == files
    with closing(sqlite3.connect("old.db")) as kept:
        assert kept.execute("SELECT v FROM t").fetchall() == [("old",)]
