"""Helpers that the tests of several folders share: servers, clocks and clients."""
