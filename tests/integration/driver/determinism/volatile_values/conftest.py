"""Provide the comparison with plain SQLite."""

from tests.support.mirrored import both as both
