"""Read the SQLite file of a node on this machine."""
