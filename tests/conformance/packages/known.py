"""Tests that pass on SQLite but not on rqlite, by package and documented limit."""

from __future__ import annotations

KNOWN: dict[str, dict[str, list[str]]] = {}
