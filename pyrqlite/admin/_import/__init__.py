"""Examine and prepare SQLite files on their way to a cluster, and back."""
