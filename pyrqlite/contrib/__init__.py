"""Adapters for other tools. Each needs that tool, and the driver needs none of them."""

__all__: list[str] = []  # importing an adapter would import its tool
