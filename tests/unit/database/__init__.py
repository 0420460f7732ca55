"""Reads, writes and versions outside of transactions."""
