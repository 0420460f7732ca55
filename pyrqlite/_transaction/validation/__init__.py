"""The validation and write phases of optimistic concurrency control."""
