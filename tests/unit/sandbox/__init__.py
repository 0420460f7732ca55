"""The private SQLite that runs steps on covers."""
