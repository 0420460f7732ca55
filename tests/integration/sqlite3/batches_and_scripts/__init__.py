"""Batches and scripts that fail half way, on the interfaces that replace SQLite."""
