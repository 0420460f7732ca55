"""Services that any layer may use: caches, logging, the clock, forks and shell quoting."""
