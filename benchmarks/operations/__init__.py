"""About a hundred everyday operations, with a module for each interface."""
