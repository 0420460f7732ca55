"""Differential tests that send the same requests to the embedded server and to rqlited."""
