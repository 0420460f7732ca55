"""Values, types and results through the driver are those of SQLite."""
