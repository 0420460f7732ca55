"""A syslog collector on rqlite, with full-text search and a live view."""
