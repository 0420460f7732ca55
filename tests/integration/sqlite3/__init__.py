"""Tests for the `sqlite3`-compatible API and for redirecting database files to a cluster."""
