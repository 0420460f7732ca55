"""The keys of new rows."""
