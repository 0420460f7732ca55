"""Fixtures for comparing `pyrqlite.sqlite3` with SQLite."""

from tests.support.sqlite_oracle import compare as compare
from tests.support.sqlite_oracle import connection as connection
