"""Benchmarks: the driver against other clients, against PostgreSQL, and with local reads."""
