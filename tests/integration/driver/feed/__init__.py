"""Change log and feed tests: a consumer must end up with the same data as the server."""
