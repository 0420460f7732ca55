"""Whether the client's SQLite can run a statement, and which rows it needs."""
