"""Verify that all nodes in a cluster hold the same data.

`comparison` reads `table_chunks`, uses `backups` for a large database, and looks for
`untracked_writes`. It shows its `steps`, and returns a `report`, whose commands include the `login`.
"""

from pyrqlite.admin._verify.comparison import verify
from pyrqlite.admin._verify.report import Report

__all__ = ["Report", "verify"]
