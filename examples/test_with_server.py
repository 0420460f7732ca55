"""An example test that uses the `rqlite_server` fixture. Requires the `embedded` extra."""

import pyrqlite
from rqlite_embedded import EmbeddedServer


def test_an_order_is_stored(rqlite_server: EmbeddedServer) -> None:
    connection = pyrqlite.connect(rqlite_server.url, autocommit=True)
    connection.execute("CREATE TABLE orders (id INTEGER PRIMARY KEY, item TEXT)")
    connection.execute("INSERT INTO orders (item) VALUES (?)", ("tea",))
    assert connection.execute("SELECT item FROM orders").fetchall() == [("tea",)]
    connection.close()
