"""The result of a PRAGMA does not depend on the history of the server's connection."""

from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite import Connection
from tests.support.clients import query


@pytest.mark.parametrize("check", ["quick_check", "integrity_check", "integrity_check(note)"])
def test_sound_search_index_is_not_called_damaged(other: Connection, check: str) -> None:
    other.execute("CREATE VIRTUAL TABLE note USING fts5(body)")
    other.execute("INSERT INTO note VALUES ('tea')")
    for _ in range(10):
        assert query(other, "SELECT * FROM note('tea')") == [("tea",)]

    other.execute("INSERT INTO note VALUES ('coffee')")
    assert query(other, f"PRAGMA {check}") == [("ok",)]


def test_data_version_does_not_repeat_after_a_restart(tmp_path: Path) -> None:
    versions = set()
    for number in range(3):
        with closing(pyrqlite.connect(f"file:{tmp_path}/app.db", autocommit=True)) as connection:
            [(version,)] = query(connection, "PRAGMA data_version")
            assert type(version) is int
            assert query(connection, "PRAGMA data_version") == [(version,)]

            versions.add(version)
            connection.execute(f"CREATE TABLE t{number} (n)")

    assert len(versions) == 3
