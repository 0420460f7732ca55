"""What only one connection has: TEMP objects, attached files and functions in Python."""
