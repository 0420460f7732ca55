"""Adapters for other tools. Each needs that tool, and the driver needs none of them."""
