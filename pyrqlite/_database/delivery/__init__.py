"""Send a request of writes exactly once, or as a dry run."""
