"""A block that holds the database lock looks for earlier row locks only until none is left."""

import pytest

from pyrqlite import Connection, OperationalError
from pyrqlite._plan.binding.system_table_names import QUEUE
from pyrqlite.hooks import transaction_hooks
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.waiting import PROCESSES, Clock, keep

io_mode = sync_only


@pytest.fixture(autouse=True)
def rows(other: Connection, clock: Clock) -> None:
    other.execute("INSERT INTO u (name) VALUES ('a'), ('b'), ('c'), ('d')")


def begin_block(connection: Connection) -> None:
    """Begin a transaction as Django's `atomic` does."""
    connection.execute("BEGIN")
    transaction_hooks.lock_database(connection)


def increment(connection: Connection, name: str) -> int:
    """Lock and increment a counter, and return its previous value."""
    [(key, value)] = query(connection, "SELECT id, n FROM u WHERE name = ? FOR UPDATE", name)
    connection.execute("UPDATE u SET n = ? WHERE id = ?", [value + 1, key])
    return int(value)


@pytest.mark.every_case
@pytest.mark.parametrize("earlier", ["nothing", "named lock", "row lock"])
def test_later_rows_need_no_poll(
    earlier: str, client: Connection, connect: Connect, clock: Clock
) -> None:
    rival = connect(process=1)
    if earlier == "named lock":
        rival.lock("scheduler")
    elif earlier == "row lock":
        increment(rival, "a")
        clock.each_round = rival.commit

    begin_block(client)
    increment(client, "a")
    increment(client, "b")
    sent = count_requests(client)

    assert [increment(client, name) for name in "cd"] == [0, 0]
    assert query(client, "SELECT n FROM u WHERE name = 'new' FOR UPDATE") == []
    assert not any(QUEUE in str(request.body) for request in sent.requests)


@PROCESSES
def test_later_row_waits_for_an_earlier_lock(
    process: int, client: Connection, connect: Connect, clock: Clock
) -> None:
    rival = connect(process=process)
    increment(rival, "d")
    clock.each_round = rival.commit

    begin_block(client)

    assert [increment(client, name) for name in "abcd"] == [0, 0, 0, 1]
    client.commit()


@pytest.mark.parametrize("clause", ["", "SKIP LOCKED"])
def test_no_row_is_granted_during_the_block(
    clause: str, client: Connection, connect: Connect, clock: Clock
) -> None:
    rival = connect(process=1, lock_timeout=1)
    begin_block(client)
    increment(client, "a")
    clock.each_round = lambda: keep(client)

    with pytest.raises(OperationalError, match="database is locked"):
        rival.execute(f"SELECT n FROM u WHERE id = 3 FOR UPDATE {clause}")


@PROCESSES
def test_next_block_waits_for_a_row_that_was_locked_in_between(
    process: int, client: Connection, connect: Connect, clock: Clock
) -> None:
    begin_block(client)
    increment(client, "a")
    client.commit()

    rival = connect(process=process)
    increment(rival, "c")
    clock.each_round = rival.commit
    begin_block(client)

    assert [increment(client, name) for name in "abc"] == [1, 0, 1]
    client.commit()
