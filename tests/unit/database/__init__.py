"""Tests for autocommit reads and writes, and for the version table."""
