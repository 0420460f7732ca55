"""The replica variants of these tests really read from the replica."""

from pyrqlite import Connection
from tests.integration.driver.with_replica import replica_is_quick
from tests.support.clients import query
from tests.support.meter import count_requests

has_replica = replica_is_quick


def test_who_serves_reads_after_ddl(
    client: Connection, other: Connection, has_replica: bool
) -> None:
    other.execute("CREATE TABLE item (id INTEGER PRIMARY KEY, price)")
    other.execute("INSERT INTO item VALUES (1, 5)")
    sent = count_requests(client)
    assert query(client, "SELECT price * 2 FROM item") == [(10,)]
    is_sent = any(b"price * 2" in (request.body or b"") for request in sent.requests)
    assert is_sent != has_replica
