"""What a transaction has read and written so far."""
