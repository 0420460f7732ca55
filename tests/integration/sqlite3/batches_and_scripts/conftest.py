"""A `pyrqlite.sqlite3` connection, and its comparison with a file, in and outside transactions."""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest

import pyrqlite.sqlite3
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import Compare

LIBRARY = """
CREATE TABLE author (id INTEGER PRIMARY KEY, name TEXT UNIQUE);
CREATE TABLE book (author REFERENCES author DEFERRABLE INITIALLY DEFERRED, title TEXT);
CREATE TABLE log (what);
CREATE TRIGGER logged AFTER INSERT ON book BEGIN INSERT INTO log VALUES (new.title); END;
CREATE VIEW history AS SELECT * FROM log;
CREATE VIRTUAL TABLE search USING fts5(text);
INSERT INTO author (name) VALUES ('Ann');
"""


@pytest.fixture(params=["", None], ids=["transaction", "autocommit"])
def connection(server: RunningServer, request: pytest.FixtureRequest) -> Iterator[Any]:
    url = f"{server.url}?foreign_keys=off"
    with closing(pyrqlite.sqlite3.connect(url, isolation_level=request.param)) as opened:
        opened.executescript(LIBRARY)
        yield opened
        opened.rollback()


@pytest.fixture
def compare(connection: Any) -> Iterator[Compare]:
    """Run a program on the cluster and on a file, and compare its result and the tables."""

    def outcome(program: Callable[[Any], Any], database: Any) -> Any:
        try:
            result = program(database)
        except (sqlite3.Error, ValueError, OverflowError) as error:
            result = next(c for c in type(error).__mro__ if "pyrqlite" not in c.__module__)

        tables = ("author", "book", "log", "search")
        rows = [
            database.execute(f"SELECT * FROM {name} ORDER BY rowid").fetchall() for name in tables
        ]
        return None if isinstance(result, sqlite3.Cursor) else result, database.in_transaction, rows

    def both(program: Callable[[Any], Any]) -> Any:
        expected = outcome(program, file)
        assert outcome(program, connection) == expected
        return expected[0]

    with closing(sqlite3.connect(":memory:", isolation_level=connection.isolation_level)) as file:
        file.executescript(LIBRARY)
        yield both
