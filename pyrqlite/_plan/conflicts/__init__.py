"""The read set and the write set of a statement, as regions and predicates."""
