"""Nightly jobs on a grown database, compared with PostgreSQL."""
