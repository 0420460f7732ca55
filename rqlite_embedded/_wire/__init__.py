"""The formats of rqlite's requests and responses.

`exchange` defines both. `params`, `body` and `durations` parse a request. `results` and `values`
encode a response.
"""
