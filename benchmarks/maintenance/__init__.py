"""Migrations and maintenance on a large database, beside live traffic."""
