"""Calls that django-dbbackup makes on the driver connection."""

from __future__ import annotations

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
        pytest.raises(pyrqlite.NotSupportedError, match=r"merges.*`pyrqlite backup`"),
    ):
        connection.connection.backup(copy)
