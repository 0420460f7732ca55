"""Migrations for the `bank` app."""
