"""Tests for the sandbox, the client-side SQLite database that runs statements on fetched rows."""
