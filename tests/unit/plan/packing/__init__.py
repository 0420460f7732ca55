"""Tests of the packed forms of queries and inserts, against SQLite itself."""
