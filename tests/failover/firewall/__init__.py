"""Threads and tasks commit in groups, while firewalls cut the network of three nodes."""
