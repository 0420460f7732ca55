"""Serializable transactions on a server that has none."""
