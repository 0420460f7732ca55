"""What follows from the tree of a statement and the schema. Nothing here sends or waits."""
