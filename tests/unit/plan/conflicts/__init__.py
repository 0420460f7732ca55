"""What follows from the text of a statement and the schema."""
