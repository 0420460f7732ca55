"""Follow the recipes that move or rewrite data, and compare everything on every node."""
