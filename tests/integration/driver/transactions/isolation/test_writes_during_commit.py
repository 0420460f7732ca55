"""A write that changes a result causes a conflict, whichever request of the commit it precedes."""

from itertools import count

import pytest

from pyrqlite import Connection, SerializationError
from pyrqlite._transport.sans_io import Request
from tests.integration.driver.with_replica import nodes_only
from tests.support.clients import Connect
from tests.support.io_modes import restore_transports, sync_only
from tests.support.meter import count_requests

io_mode = sync_only
pytestmark = [nodes_only, pytest.mark.usefixtures("each_age")]


def commit_is_raced(client: Connection, rival: Connection, write: str, number: int) -> bool:
    """Commit, with the rival's write just before request `number`, and expect a conflict.

    Return False if the commit succeeded with fewer requests.
    """
    sent = count_requests(client)

    def race(request: Request) -> None:
        if len(sent.requests) == number:
            rival.execute(write)

    sent.before = race
    try:
        client.commit()
    except SerializationError:
        assert len(sent.requests) >= number, "a conflict without the rival"
        client.rollback()
        return True
    finally:
        restore_transports()

    assert len(sent.requests) < number, "the commit ignored the rival"
    return False


def assert_conflicts(connect: Connect, setup: str, statement: str, rival_write: str) -> None:
    """Race each request of the commit in turn. `setup` must recreate its tables."""
    client = connect()
    rival = connect(autocommit=True, process=1)

    for number in count(1):
        client.executescript(setup)
        client.commit()

        client.execute(statement)
        client.execute("INSERT INTO plain VALUES (1, 1)")
        if not commit_is_raced(client, rival, rival_write, number):
            break

    assert number > 1


def test_number_written_as_text(connect: Connect) -> None:
    """A web form supplies '7', which the column stores as 7."""
    setup = """
        DROP TABLE IF EXISTS seat;
        CREATE TABLE seat (id INTEGER PRIMARY KEY, flight INT);
        CREATE INDEX by_flight ON seat (flight);
    """
    assert_conflicts(
        connect,
        setup,
        "SELECT count(*) FROM seat WHERE flight = 7",
        rival_write="INSERT INTO seat VALUES (1, '7')",
    )


def test_partial_unique_index_is_no_key(connect: Connect) -> None:
    """A matching row outside the index changes the UPDATE's row count."""
    setup = """
        DROP TABLE IF EXISTS member;
        CREATE TABLE member (id INTEGER PRIMARY KEY, email TEXT, deleted INT, credit INT);
        CREATE UNIQUE INDEX live ON member (email) WHERE NOT deleted;
        INSERT INTO member VALUES (1, 'ann', 0, 0);
    """
    assert_conflicts(
        connect,
        setup,
        "UPDATE member SET credit = credit + 5 WHERE email = 'ann'",
        rival_write="INSERT INTO member VALUES (2, 'ann', 1, 0)",
    )


def test_insert_that_a_trigger_may_skip(connect: Connect) -> None:
    """The rival takes the last place. The table is too large to be fetched into the sandbox."""
    setup = """
        DROP TABLE IF EXISTS guest;
        CREATE TABLE guest (name TEXT PRIMARY KEY);
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2999)
            INSERT INTO guest SELECT i FROM n;
        CREATE TRIGGER sold_out BEFORE INSERT ON guest WHEN (SELECT count(*) FROM guest) >= 3000
            BEGIN SELECT RAISE(IGNORE); END;
    """
    assert_conflicts(
        connect,
        setup,
        "INSERT INTO guest VALUES ('ann')",
        rival_write="INSERT INTO guest VALUES ('bob')",
    )
