"""Keep a full-text index in sync with the `article` table.

Usage: python search_index.py URL FILE

The index is an FTS5 table in a local SQLite file. Each change is committed together with its feed
position, so the script can be killed at any time and resumes where it left off.
"""

import sqlite3
import sys
import time
from contextlib import closing

import pyrqlite

SETUP = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
CREATE VIRTUAL TABLE IF NOT EXISTS search USING fts5(title, body);
CREATE TABLE IF NOT EXISTS progress AS SELECT NULL AS position;
"""


def apply(index: sqlite3.Connection, change: pyrqlite.Change) -> None:
    if change.is_reset:
        index.execute("DELETE FROM search")
    elif change.row is None:
        index.execute("DELETE FROM search WHERE rowid = ?", change.key)
    else:
        values = (change.row["id"], change.row["title"], change.row["body"])
        index.execute("REPLACE INTO search (rowid, title, body) VALUES (?, ?, ?)", values)


def follow(connection: pyrqlite.Connection, index: sqlite3.Connection) -> None:
    (saved,) = index.execute("SELECT position FROM progress").fetchone()
    for change in connection.changes(after=saved, tables=["article"]):
        with index:
            apply(index, change)
            index.execute("UPDATE progress SET position = ?", (change.position,))
        print("reset" if change.is_reset else change.key[0], flush=True)


def main(url: str, file: str) -> None:
    with closing(pyrqlite.connect(url)) as connection, closing(sqlite3.connect(file)) as index:
        index.executescript(SETUP)
        while True:
            try:
                follow(connection, index)
            except pyrqlite.PositionLostError as error:
                print(error, file=sys.stderr)
                with index:
                    index.execute("UPDATE progress SET position = NULL")
            except (pyrqlite.NoLeaderError, pyrqlite.UnreachableError) as error:
                print(error, file=sys.stderr)
                time.sleep(1)


if __name__ == "__main__":
    main(*sys.argv[1:])
