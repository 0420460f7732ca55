"""Tests of `pyrqlite check`."""
