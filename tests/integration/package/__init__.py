"""Checks of the built distributions. `make package` runs them as scripts, without pytest."""
