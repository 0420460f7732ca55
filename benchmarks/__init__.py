"""Benchmarks: the driver against other clients, against PostgreSQL, and with a replica."""
