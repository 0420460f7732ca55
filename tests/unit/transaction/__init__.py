"""Tests for transaction state, the statement log and the write lock."""
