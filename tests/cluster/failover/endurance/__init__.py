"""Endurance test: bank transfers under gunicorn through a series of faults."""
