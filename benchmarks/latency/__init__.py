"""The latency of write requests across a network. This package is also a Django app."""
