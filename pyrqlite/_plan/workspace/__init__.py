"""What the workspace of a transaction needs for a statement: which rows, and whether it may run there at all."""
