"""Calls by packages, such as django-dbbackup, that expect a `sqlite3` connection."""

import inspect
import sqlite3
from contextlib import closing

import pytest
from django.db import connection

import pyrqlite


@pytest.mark.usefixtures("shop")
def test_sqlite_connector_gets_advice() -> None:
    connection.ensure_connection()
    with (
        closing(sqlite3.connect(":memory:")) as copy,
        pytest.raises(pyrqlite.NotSupportedError, match="default connector"),
    ):
        connection.connection.backup(copy)


@pytest.mark.usefixtures("shop")
def test_every_missing_method_gives_advice() -> None:
    methods = inspect.getmembers(sqlite3.Connection, inspect.ismethoddescriptor)
    missing = [name for name, _ in methods if not hasattr(pyrqlite.Connection, name)]
    assert "iterdump" in missing

    connection.ensure_connection()
    for name in missing:
        with pytest.raises(pyrqlite.NotSupportedError, match=rf"sqlite3's {name}\(\) is not"):
            getattr(connection.connection, name)(None)
