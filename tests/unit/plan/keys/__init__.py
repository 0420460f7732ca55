"""Tests for row key reservation and injection."""
