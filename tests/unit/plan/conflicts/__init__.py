"""The read sets and write sets of statements."""
