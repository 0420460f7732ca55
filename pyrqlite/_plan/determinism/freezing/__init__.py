"""Replace the clock, random and counter calls of a statement with constants."""
