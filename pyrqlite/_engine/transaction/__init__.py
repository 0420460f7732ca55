"""Serializable transactions: what they observe, their locks, and what their commits validate."""
