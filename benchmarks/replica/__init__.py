"""What a replica saves, and what its log costs."""
