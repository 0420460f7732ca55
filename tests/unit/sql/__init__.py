"""Tests for SQL parsing and rewriting, with SQLite as the oracle."""
