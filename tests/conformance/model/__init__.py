"""The model checker: runs generated programs through the driver, with SQLite as the oracle."""
