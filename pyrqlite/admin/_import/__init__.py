"""Inspect and prepare SQLite files for import into a cluster and for export."""
