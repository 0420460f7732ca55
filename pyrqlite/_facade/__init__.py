"""The implementation of `pyrqlite.sqlite3`. Lower layers never import this package."""
