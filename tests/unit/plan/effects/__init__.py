"""Tests for the analysis of statement side effects."""
