"""The option `replica`."""
