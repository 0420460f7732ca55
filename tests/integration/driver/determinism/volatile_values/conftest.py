"""Provide the comparison with plain SQLite."""

from tests.support.sqlite_oracle import both as both
