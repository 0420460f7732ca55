"""Tests for the `replica` option."""
