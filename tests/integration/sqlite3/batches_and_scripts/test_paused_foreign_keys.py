"""A script's error does not bring back the OFF of a transaction that has turned foreign keys on."""

from contextlib import closing

import pytest

import pyrqlite
from pyrqlite.hooks import sqlite3_hooks
from tests.support.clients import query

TABLES = """
    CREATE TABLE author (id INTEGER PRIMARY KEY);
    CREATE TABLE book (author REFERENCES author);
"""


def test_orphan_after_the_transaction_is_refused(fk_server: str) -> None:
    script = """
        BEGIN;
        PRAGMA foreign_keys = OFF;
        INSERT INTO book VALUES (1);
        PRAGMA foreign_keys = ON;
        COMMIT;
        INSERT INTO author VALUES (1);
        INSERT INTO book VALUES (2);
    """
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as connection:
        sqlite3_hooks.keep_earlier_work(connection)
        connection.executescript(TABLES)

        with pytest.raises(pyrqlite.IntegrityError, match="FOREIGN KEY"):
            connection.executescript(script)

        assert query(connection, "PRAGMA foreign_keys") == [(1,)]
        assert query(connection, "SELECT * FROM book") == [(1,)]
