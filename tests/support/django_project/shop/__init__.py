"""A small Django app used by the backend tests."""
