"""What would differ between nodes or at a replay, and the constants that prevent it."""
