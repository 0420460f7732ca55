"""The private copy on which a transaction sees its own writes, and its prefetch."""
