"""The read phase of optimistic concurrency control: run a statement, and log it."""
