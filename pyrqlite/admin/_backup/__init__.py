"""Backups, dumps and loads."""
