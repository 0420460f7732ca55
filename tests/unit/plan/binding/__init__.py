"""Tests for name resolution."""
