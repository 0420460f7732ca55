"""Run a query on a node."""
