"""The model checker: programs run through the driver's public API, and plain SQLite judges all that they see."""
