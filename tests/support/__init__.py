"""Shared test helpers: servers, clocks and clients."""
