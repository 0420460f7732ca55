"""The nodes of these tests give canned answers."""

from tests.unit.canned_writes import without_outside_changes

__all__ = ["without_outside_changes"]
