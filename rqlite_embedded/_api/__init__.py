"""rqlite's API. `service` asks `auth`, and routes a request to `statements`, `admin` or `status`."""
