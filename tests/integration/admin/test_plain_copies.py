"""`export`, `serialize()` and `VACUUM INTO` keep everything except deleted data."""

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import apsw
import pytest

import pyrqlite.sqlite3
from pyrqlite._cli import main
from pyrqlite.admin._import.standalone_file import plain_copy
from tests.support.servers import RunningServer

# The schema needs a collation, a function and a module that the driver does not have.
FOREIGN = """
    CREATE TABLE word (text TEXT COLLATE by_length, n CHECK (twice(n) > 0), m AS (twice(n)) STORED);
    CREATE INDEX short ON word (text);
    CREATE INDEX long ON word (n % 3, text DESC, twice(n)) WHERE n > 10;
    CREATE TABLE pair (a COLLATE by_length, b, c UNIQUE, PRIMARY KEY (a DESC, b)) WITHOUT ROWID;
    CREATE TABLE "no key" (body);
    CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT);
    CREATE VIRTUAL TABLE search USING fts5(body, content="no key");
    CREATE TRIGGER z AFTER INSERT ON counted BEGIN SELECT 1; END;
    CREATE TRIGGER a AFTER INSERT ON counted BEGIN SELECT 2; END;
    CREATE VIEW words AS SELECT twice(n) FROM word;

    WITH RECURSIVE s (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 900)
    INSERT INTO word SELECT printf('%.*c', n * 37 % 90 + 1, char(122 - n % 26)), n FROM s;
    INSERT INTO pair SELECT text, n, -n FROM word;
    INSERT INTO "no key" (rowid, body) VALUES (5, 'green'), (9, hex(zeroblob(9000)));
    INSERT INTO counted VALUES (70);
    DELETE FROM word WHERE n % 2;
    ANALYZE;
    PRAGMA user_version = 7;
    PRAGMA application_id = 8;
"""
FACTS = [
    "SELECT type, name, tbl_name, sql, rootpage > 0 FROM sqlite_schema",
    "SELECT rowid, * FROM word INDEXED BY short ORDER BY text",
    'SELECT rowid, * FROM "no key"',
    *(f"SELECT * FROM {name}" for name in ("pair", "sqlite_sequence", "sqlite_stat1", "words")),
    *(f"PRAGMA {name}" for name in ("user_version", "application_id", "integrity_check")),
    *(f"PRAGMA {name}" for name in ("encoding", "page_size", "auto_vacuum")),
]


def opened(path: Path | str) -> closing[sqlite3.Connection]:
    file = sqlite3.connect(path)
    file.create_collation("by_length", lambda a, b: len(a) - len(b))
    file.create_function("twice", 1, lambda n: 2 * n, deterministic=True)
    return closing(file)


@pytest.mark.every_case
@pytest.mark.parametrize(
    "setting", ["page_size = 512", "auto_vacuum = INCREMENTAL", "encoding = 'UTF-16be'"]
)
def test_copy_needs_no_extension(tmp_path: Path, setting: str) -> None:
    with opened(tmp_path / "original") as file:
        file.executescript(f"PRAGMA {setting}; {FOREIGN}")
        expected = [file.execute(query).fetchall() for query in FACTS]
    backup = shutil.copy(tmp_path / "original", tmp_path / "backup")

    with opened(plain_copy(str(backup))) as copy:
        assert [copy.execute(query).fetchall() for query in FACTS] == expected


def test_copy_of_an_empty_database(tmp_path: Path) -> None:
    with closing(apsw.Connection(str(tmp_path / "backup"))) as file:
        file.pragma("user_version", 3)

    with opened(plain_copy(str(tmp_path / "backup"))) as copy:
        assert copy.execute("PRAGMA user_version").fetchall() == [(3,)]


def test_copies_have_no_deleted_text(server: RunningServer, tmp_path: Path) -> None:
    with closing(pyrqlite.sqlite3.connect(server.url, isolation_level=None)) as connection:
        connection.execute("CREATE TABLE note (id INTEGER PRIMARY KEY, body UNIQUE)")
        bodies = [[f"{'PRIVATE' if n % 2 else 'public'} {n} " * n] for n in range(1, 500, 7)]
        connection.executemany("INSERT INTO note (body) VALUES (?)", bodies)
        connection.execute("DELETE FROM note WHERE body GLOB 'PRIV*' RETURNING body").fetchall()
        expected = connection.execute("SELECT * FROM note").fetchall()

        (tmp_path / "serialized").write_bytes(connection.serialize())
        connection.execute("VACUUM INTO ?", [str(tmp_path / "vacuumed")])
    assert main(["export", server.url, str(tmp_path / "exported")]) == 0

    for name in "serialized", "vacuumed", "exported":
        assert b"PRIVATE" not in (tmp_path / name).read_bytes()
        with opened(tmp_path / name) as copy:
            assert copy.execute("SELECT * FROM note").fetchall() == expected


def test_backup_keeps_the_schema_version(server: RunningServer, tmp_path: Path) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.executescript("CREATE TABLE a (x); CREATE TABLE b (x)")
        expected = connection.execute("PRAGMA schema_version").fetchall()
        connection.admin.backup(tmp_path / "backup")

    with opened(tmp_path / "backup") as copy:
        assert copy.execute("PRAGMA schema_version").fetchall() == expected
        assert copy.execute("PRAGMA journal_mode").fetchall() == [("wal",)]
