"""Optimizations that skip a statement or a request do not change results."""

import pytest

from pyrqlite import Connection, IntegrityError, ProgrammingError, SerializationError
from pyrqlite._protocol.messages import dumps
from tests.support.clients import query
from tests.support.io_modes import sync_only

io_mode = sync_only  # these tests do not depend on the I/O mode

BILLS = """
CREATE TABLE bill (shop INTEGER, id INTEGER, PRIMARY KEY (shop, id));
CREATE TABLE line (
    shop INTEGER, bill INTEGER, id INTEGER, PRIMARY KEY (shop, bill, id), FOREIGN KEY (shop, bill) REFERENCES bill
);
"""


@pytest.fixture
def sent_bodies(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """A list that collects the body of each request with statements."""
    bodies: list[bytes] = []

    def record(wire_statements: object) -> bytes:
        bodies.append(dumps(wire_statements))
        return bodies[-1]

    monkeypatch.setattr("pyrqlite._database.delivery.send.dumps", record)
    return bodies


@pytest.mark.parametrize("text", ["short", "\ufffd", "long" * 3000], ids=len)
def test_partial_row_read_matches_autocommit(
    client: Connection, other: Connection, sent_bodies: list[bytes], text: str
) -> None:
    other.executemany("INSERT INTO t VALUES (?, ?, ?)", [(1, 0.1 + 0.2, text), (2, b"\0", text)])
    for sql in [
        "SELECT a AS x, id, a FROM t WHERE id = ?",
        "SELECT b FROM t WHERE id IN (?) LIMIT 21",
        "SELECT a FROM t WHERE id = ? AND b = 'other'",
        "SELECT a FROM t WHERE id = ? LIMIT 1 OFFSET 1",
    ]:
        for key in (1, "2", 3, None, 2):
            expected = other.execute(sql, (key,))
            sent_bodies.clear()
            found = client.execute(sql, (key,))
            assert (found.description, found.fetchall()) == (
                expected.description,
                expected.fetchall(),
            )
        assert len(sent_bodies) == 1 or text == "\ufffd"


def test_partial_row_is_requested_once(
    client: Connection, other: Connection, sent_bodies: list[bytes]
) -> None:
    other.execute("INSERT INTO t VALUES (4711, 5, 'x')")
    assert query(client, "SELECT a FROM t WHERE id = ?", 4711) == [(5,)]
    assert sent_bodies[-1].count(b",4711]") == 1
    other.execute("ALTER TABLE t DROP COLUMN a")
    with pytest.raises(ProgrammingError, match="no such column"):
        query(client, "SELECT a FROM t WHERE id = ?", 4711)


def test_the_children_of_a_new_parent_need_one_fetch(
    client: Connection, other: Connection, sent_bodies: list[bytes]
) -> None:
    other.executescript(BILLS)
    client.execute("INSERT INTO bill VALUES (1, 7)")
    sent_bodies.clear()
    for number in range(10):
        client.execute("INSERT INTO line VALUES (1, 7, ?)", (number,))
    assert len(sent_bodies) == 1
    with pytest.raises(IntegrityError):
        client.execute("INSERT INTO line VALUES (1, 7, 3)")
    other.execute("INSERT INTO bill VALUES (1, 7)")
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.parametrize("count", [3, 2500])
def test_a_new_parent_may_have_children(client: Connection, other: Connection, count: int) -> None:
    other.executescript(BILLS)  # this server does not enforce foreign keys
    other.executemany("INSERT INTO line VALUES (1, 7, ?)", [(n,) for n in range(count)])
    client.execute("INSERT INTO bill VALUES (1, 7)")
    client.execute("INSERT INTO line VALUES (1, 7, -1)")
    with pytest.raises(IntegrityError):
        client.execute("INSERT INTO line VALUES (1, 7, 2)")
    client.commit()
    assert query(other, "SELECT count(*) FROM line") == [(count + 1,)]
