"""Writes that reach a clock, a random source or a counter through the schema."""
