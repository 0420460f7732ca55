"""Each row gets its own random value, which reaches the Raft log as a constant."""

import pytest

import pyrqlite
from pyrqlite import Connection
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests

FILL = "INSERT INTO t (id, a) VALUES (1, 1), (2, 1), (3, 2), (4, 2)"


io_mode = sync_only


@pytest.mark.parametrize("level", ["SERIALIZABLE", "AUTOCOMMIT"])
@pytest.mark.parametrize(
    ("sql", "values", "count"),
    [
        ("UPDATE t SET b = hex(randomblob(16))", "SELECT b FROM t", 4),
        ("UPDATE t SET b = id || random() WHERE a = 2", "SELECT b FROM t", 2),
        ("INSERT INTO plain SELECT id, random() FROM t", "SELECT y FROM plain", 4),
        ("INSERT INTO token (n) SELECT DISTINCT a FROM t", "SELECT id FROM token", 2),
        ("DELETE FROM t WHERE id IN (SELECT id FROM t ORDER BY random() LIMIT 2)", "SELECT id FROM t", 2),
    ],
)  # fmt: skip
def test_each_row_has_its_own_value(
    connect: Connect, other: Connection, level: str, sql: str, values: str, count: int
) -> None:
    other.executescript(f"{FILL}; CREATE TABLE token (id PRIMARY KEY DEFAULT (randomblob(9)), n)")
    connection = connect(isolation_level=level)
    sent = count_requests(connection)
    assert connection.execute(sql).rowcount == count
    observed = set(query(connection, values)) - {(None,)}
    connection.commit()
    assert len(observed) == count
    assert observed == set(query(other, values)) - {(None,)}
    logged = [
        request.body or b""
        for request in sent.requests
        if request.path in ("/db/execute", "/db/request")
    ]
    assert any(logged)
    assert not any(b"random()" in body or b"randomblob(16" in body for body in logged)


def test_executemany_generates_new_values_per_parameter_set(
    client: Connection, other: Connection
) -> None:
    other.execute(FILL)
    for connection in (client, other):
        sql = "UPDATE t SET b = hex(randomblob(?)) WHERE a = ?"
        assert connection.executemany(sql, [(8, 1), (9, 2)]).rowcount == 4
        connection.commit()
        lengths = "SELECT length(b), count(DISTINCT b) FROM t GROUP BY 1"
        assert query(other, lengths) == [(16, 2), (18, 2)]


def test_only_a_change_in_matching_rows_conflicts(client: Connection, other: Connection) -> None:
    other.execute(FILL)
    client.execute("UPDATE t SET b = random() WHERE a = 1")
    other.execute("UPDATE t SET a = 3 WHERE id = 4")
    client.commit()
    client.execute("UPDATE t SET b = random() WHERE a = 1")
    other.execute("UPDATE t SET a = 1 WHERE id = 4")
    with pytest.raises(pyrqlite.SerializationError):
        client.commit()


def test_random_increment_loses_no_update(client: Connection, other: Connection) -> None:
    other.execute(FILL)
    client.execute("UPDATE t SET a = a + random() % 2")
    other.execute("UPDATE t SET a = 100 WHERE id = 4")
    with pytest.raises(pyrqlite.SerializationError):
        client.commit()
