"""Tests for table changes that copy no rows."""
