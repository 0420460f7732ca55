"""Turn a statement that writes into a request, and read its results."""
