"""Transaction tests that need no server."""
