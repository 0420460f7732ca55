"""Resolve the names of a statement: its tables, columns, conditions and triggers."""
