"""Fixtures that compare `pyrqlite.sqlite3` with the standard `sqlite3` module on the same data."""

import sqlite3 as standard
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest

from pyrqlite import sqlite3
from tests.support.servers import RunningServer

SHOP = """
CREATE TABLE customer (
    id TEXT PRIMARY KEY, name TEXT COLLATE NOCASE, secret TEXT, data TEXT DEFAULT '{}' CHECK (json_valid(data))
);
CREATE TABLE sale (
    customer TEXT REFERENCES customer ON DELETE CASCADE, number INT, price REAL CHECK (price >= 0), photo BLOB,
    day DATE DEFAULT '2024-05-06', twice REAL AS (price * 2), PRIMARY KEY (customer, number)
) WITHOUT ROWID;
CREATE TABLE log (what);
CREATE TABLE empty (a);
CREATE VIRTUAL TABLE search USING fts5(name);
CREATE TRIGGER indexed AFTER INSERT ON customer BEGIN
    INSERT INTO search VALUES (new.name); INSERT INTO log VALUES (new.id);
END;
CREATE VIEW named AS SELECT name, price FROM customer JOIN sale ON customer = id;
INSERT INTO customer
    VALUES ('6f1e', 'Ann Lee', 's1', '{"a":1}'), ('02bc', 'bob', 's2', '[]'), ('9d', 'Zoë', NULL, '1');
INSERT INTO sale (customer, number, price, photo)
    VALUES ('6f1e', 1, 0.1, x'00ff'), ('6f1e', 2, 7, NULL), ('02bc', 1, 1e300, x'');
"""

# Calls a function with each connection, asserts that the results match, and returns the result.
Compare = Callable[[Callable[[Any], Any]], Any]


@pytest.fixture
def connection(server: RunningServer) -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(server.url)) as opened:
        opened.executescript(SHOP)
        yield opened
        opened.set_authorizer(None)
        opened.rollback()


@pytest.fixture
def compare(connection: sqlite3.Connection) -> Iterator[Compare]:
    def outcome(function: Callable[[Any], Any], argument: Any) -> Any:
        try:
            result = function(argument)
            if isinstance(result, standard.Cursor):
                return [column[0] for column in result.description or ()], result.fetchall()
        except standard.Error as error:
            standard_class = next(c for c in type(error).__mro__ if c.__module__ == "sqlite3")
            return standard_class.__name__, str(error)
        return result

    def both(function: Callable[[Any], Any]) -> Any:
        expected = outcome(function, oracle)
        assert repr(outcome(function, connection)) == repr(expected)
        return expected

    with closing(standard.connect(":memory:")) as oracle:
        oracle.executescript(SHOP)
        yield both
