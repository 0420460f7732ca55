"""Requests, bytes and Raft entries for common workloads, with and without foreign keys."""
