"""The driver on three rqlited nodes against psycopg on PostgreSQL with two standbys."""
