"""Run a query on a node.

`query` sends it and decodes its rows. `snapshot` reads the version table's clock in the same snapshot.
"""
