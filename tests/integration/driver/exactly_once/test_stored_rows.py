"""The RETURNING rows that an idempotency key stores are cleared by the process's next write."""

from functools import partial

import pytest

from pyrqlite import Connection, IntegrityError
from pyrqlite._database.system_tables import idempotency_keys
from pyrqlite._database.system_tables.idempotency_keys import IdempotencyKeys
from tests.support.clients import Connect, query
from tests.support.clients import connect as connect
from tests.support.meter import count_requests
from tests.support.write_groups import run_as_group

pytestmark = pytest.mark.main

CONSUME = "DELETE FROM secret WHERE id = ? RETURNING body"
ADD = "INSERT INTO secret VALUES (?, 'public')"


@pytest.fixture
def schema_script() -> str:
    return """
        CREATE TABLE secret (id INTEGER PRIMARY KEY, body);
        INSERT INTO secret VALUES (1, 'burn 1'), (2, 'burn 2')
    """


@pytest.fixture
def writer(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> Connection:
    """A connection whose writes are so far apart that each takes a new slot."""
    monkeypatch.setattr(idempotency_keys, "IDLE_SLOT_SECONDS", 0)
    return connect(autocommit=True)


def readable(connection: Connection) -> int:
    return int(query(connection, "SELECT total(counts LIKE '%burn%') FROM _pyrqlite_slots")[0][0])


@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN"])
def test_next_write_clears_the_rows(writer: Connection, begin: str) -> None:
    for key in (1, 2):
        assert query(writer, CONSUME, key) == [(f"burn {key}",)]
        assert readable(writer) == 1

    with pytest.raises(IntegrityError):
        writer.execute(ADD, ["not a key"])

    writer.execute(begin)
    assert writer.execute(ADD, [7]).lastrowid == 7
    writer.commit()
    assert readable(writer) == 0


def test_clearing_costs_no_request_and_happens_once(writer: Connection) -> None:
    writer.execute(CONSUME, [1])
    sent = count_requests(writer)
    writer.execute(ADD, [7])
    writer.execute(ADD, [8])

    writes = [request.body or b"" for request in sent.requests if "execute" in request.path]
    assert [b"SELECT slot" in body for body in writes] == [True, False]


def test_group_commit_clears_the_rows(writer: Connection, connect: Connect) -> None:
    members = [connect(autocommit=True) for _ in range(2)]
    writer.execute(CONSUME, [1])

    run_as_group([partial(member.execute, ADD, [7 + n]) for n, member in enumerate(members)])
    assert query(writer, "SELECT id FROM secret") == [(2,), (7,), (8,)]
    assert readable(writer) == 0


def test_rows_of_a_later_key_in_the_same_slot_stay(writer: Connection) -> None:
    writer.execute(CONSUME, [1])
    # Another thread, or a clone of this machine, still needs its rows.
    keys = writer._session.database.idempotency_keys
    [stored] = keys._with_rows
    stored.sequence -= 1

    writer.execute(ADD, [7])
    assert readable(writer) == 1


def test_write_clears_a_limited_number_of_slots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotency_keys, "_MAX_CLEARED", 2)
    keys = IdempotencyKeys()
    for key in [keys.take() for _ in range(4)]:
        key.store_rows()
        keys.release(key, is_applied=True)

    counts = []
    for _ in range(3):
        key = keys.take()
        counts.append(len(key.clears))
        keys.release(key, is_applied=True)
    assert counts == [2, 2, 0]
