"""The SQLite database, and how statements run on it."""
