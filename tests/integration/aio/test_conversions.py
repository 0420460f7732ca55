"""Parameters and converters of asyncio cursors, in the driver's interface and in `sqlite3`'s."""

import sqlite3
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite.hooks import sqlite3_hooks
from tests.support.clients import query
from tests.support.io_modes import ASYNCIO

FLAG = 'SELECT 1 AS "is_set [flag]"'


@pytest.fixture
def connection(url):
    with closing(ASYNCIO.connect(url, detect_types=pyrqlite.PARSE_COLNAMES)) as opened:
        yield opened


def test_only_the_sqlite3_interface_uses_its_converters(connection, monkeypatch):
    monkeypatch.setitem(sqlite3.converters, "FLAG", b"1".__eq__)
    assert repr(query(connection, FLAG)) == "[(1,)]"

    connection.rollback()
    sqlite3_hooks.use_sqlite3_interface(connection.inner)
    assert repr(query(connection, FLAG)) == "[(True,)]"


def test_string_is_not_split_into_parameters(connection):
    sqlite3_hooks.use_sqlite3_interface(connection.inner)

    with pytest.raises(pyrqlite.ProgrammingError):
        connection.execute("SELECT ?, ?", "ab")
