"""Benchmarks for the local replica and the change log it requires."""
