"""Backward-compatible import path for the dialect from `sqlalchemy-rqlite`."""

from sqlalchemy_rqlite.sync import RqliteDialect_pyrqlite as SQLiteDialect_rqlite
from sqlalchemy_rqlite.sync import dialect

__all__ = ["SQLiteDialect_rqlite", "dialect"]
