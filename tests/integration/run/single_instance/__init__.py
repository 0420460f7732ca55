"""`pyrqlite run --single-instance` runs one application at a time."""
