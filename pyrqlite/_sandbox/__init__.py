"""Run statements in a private SQLite, on a part of the rows. It sends nothing."""
