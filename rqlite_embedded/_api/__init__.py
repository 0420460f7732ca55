"""The endpoints of rqlite's API, with routing and authentication."""
