"""The workspace: a transaction fetches the rows that a statement needs, and runs it in a private SQLite."""
