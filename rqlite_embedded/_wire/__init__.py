"""The formats of rqlite's requests and responses."""
