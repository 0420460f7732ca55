"""Tests for packed queries and inserts, with SQLite as the oracle."""
