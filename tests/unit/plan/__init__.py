"""Tests for statement planning."""
