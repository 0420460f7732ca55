"""What common work costs: requests, bytes and Raft entries, with and without foreign keys."""
