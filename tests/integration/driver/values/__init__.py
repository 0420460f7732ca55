"""Tests that the driver returns the same values, types and results as SQLite."""
