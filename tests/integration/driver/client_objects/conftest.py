"""Fixtures for comparing `pyrqlite.sqlite3` with SQLite."""

from tests.support.sqlite3_comparison import compare as compare
from tests.support.sqlite3_comparison import connection as connection
