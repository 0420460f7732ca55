"""The side effects of a write: counters, foreign keys, ON CONFLICT, PRAGMAs."""
