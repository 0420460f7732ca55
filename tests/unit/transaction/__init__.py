"""Transactions without a server: the log and the read set."""
