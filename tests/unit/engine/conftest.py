"""Fixtures for engine tests, which use canned responses."""

from tests.support.canned_nodes import without_outside_changes as without_outside_changes
