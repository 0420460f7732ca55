"""Applications verify their durability at startup by reading `PRAGMA synchronous` back."""

from contextlib import closing
from operator import methodcaller
from pathlib import Path

import pytest

from pyrqlite import sqlite3
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import Compare

READ = methodcaller("execute", "PRAGMA synchronous")
WORDS = ["OFF", "Normal", "'full'", '"EXTRA"', "[full]", "ON", "yes", "true", "no", "false", "ful"]
NUMBERS = [*range(11), "'2'", "+2", "'+2'", "-2", "02", "2.9", ".5", "0x2", "''", 258, 2**32 + 2]


def test_every_spelling_reads_back(compare: Compare) -> None:
    for level in (*WORDS, *NUMBERS):
        compare(methodcaller("executescript", "PRAGMA main.synchronous(5)"))
        compare(READ)

        compare(methodcaller("execute", f"PRAGMA synchronous = {level}"))
        compare(READ)


def test_each_database_has_its_own_level(compare: Compare) -> None:
    for sql in (
        "PRAGMA synchronous = EXTRA",
        "PRAGMA temp.synchronous = NORMAL",
        "PRAGMA temp.synchronous",
        "ATTACH ':memory:' AS scratch",
        "PRAGMA scratch.synchronous = OFF",
        "PRAGMA scratch.synchronous",
        "PRAGMA main.synchronous",
        "PRAGMA synchronous = NORMAL",
    ):
        compare(methodcaller("execute", sql))
        compare(READ)


def test_a_new_connection_reports_full(
    connection: sqlite3.Connection, server: RunningServer
) -> None:
    connection.execute("PRAGMA synchronous = NORMAL")
    with closing(sqlite3.connect(server.url)) as other:
        assert READ(other).fetchall() == [(2,)]


def test_settings_of_the_file_do_not_read_back(connection: sqlite3.Connection) -> None:
    """Their values would promise erasure, and a size limit that also binds other clients."""
    for name, value in (("secure_delete", "FAST"), ("max_page_count", 100)):
        before = connection.execute(f"PRAGMA {name}").fetchall()
        connection.execute(f"PRAGMA {name} = {value}")
        assert connection.execute(f"PRAGMA {name}").fetchall() == before


@pytest.mark.filterwarnings("ignore::pyrqlite.NotReplicatedWarning")
def test_secure_delete_erases_rows_of_an_attached_file(
    connection: sqlite3.Connection, tmp_path: Path
) -> None:
    file = tmp_path / "mail.db"
    assert connection.execute("PRAGMA secure_delete = ON").fetchall() == [(0,)]
    connection.execute("ATTACH ? AS local", [str(file)])
    connection.executescript("""
        CREATE TABLE local.mail AS SELECT 'private words' AS body UNION SELECT 'public';
        DELETE FROM mail WHERE body <> 'public'
    """)
    assert b"private words" not in file.read_bytes()
