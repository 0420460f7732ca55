"""Short jobs in new, forked and quiet processes, compared with PostgreSQL."""
