"""Process-wide services that any layer may use: caches, logging, the clock and fork handling."""
