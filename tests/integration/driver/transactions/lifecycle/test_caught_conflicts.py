"""`run_transaction` retries a conflict that the function has wrapped or swallowed."""

from collections.abc import Callable
from contextlib import closing

import pytest
import tenacity

from pyrqlite import Connection, SerializationError, conflict_retry, connect, run_transaction
from tests.support.clients import as_another_client, query
from tests.support.io_modes import IOMode
from tests.support.servers import RunningServer

Handler = Callable[[SerializationError], object]


def wrap(error: SerializationError) -> None:
    raise LookupError from error


def hide(error: SerializationError) -> None:
    raise LookupError from None


def swallow(error: SerializationError) -> None:
    return None


def make_conflicting_increment(other: Connection, handle: Handler) -> Callable[[Connection], None]:
    """Return a function whose first attempt passes a conflict to `handle`."""
    other.execute("INSERT INTO k VALUES ('visits', 0)")

    def increment(connection: Connection) -> None:
        ((seen,),) = query(connection, "SELECT value FROM k")
        as_another_client(other.execute, "UPDATE k SET value = 10")
        try:
            query(connection, "SELECT sum(value) FROM k")
        except SerializationError as error:
            handle(error)
        connection.execute("UPDATE k SET value = ?", (seen + 1,))

    return increment


@pytest.mark.parametrize("handle", [wrap, hide, swallow])
def test_is_retried(
    handle: Handler, client: Connection, other: Connection, io_mode: IOMode
) -> None:
    io_mode.run_transaction(client, make_conflicting_increment(other, handle))
    assert query(other, "SELECT value FROM k") == [(11,)]


def test_conflict_from_another_context(server: RunningServer, other: Connection) -> None:
    increment = make_conflicting_increment(other, wrap)
    with closing(connect(server.url)) as shared:
        run_transaction(shared, lambda connection: as_another_client(increment, connection))
    assert query(other, "SELECT value FROM k") == [(11,)]


def test_committed_write_is_not_repeated(
    client: Connection, other: Connection, io_mode: IOMode
) -> None:
    def log(error: SerializationError) -> None:
        other.execute("INSERT INTO plain VALUES (1, 1)")
        wrap(error)

    with pytest.raises(LookupError, match="not retried"):
        io_mode.run_transaction(client, make_conflicting_increment(other, log))


def test_policy_may_decline(client: Connection, other: Connection, io_mode: IOMode) -> None:
    never = conflict_retry().copy(retry=tenacity.retry_never)
    with pytest.raises(LookupError):
        io_mode.run_transaction(client, make_conflicting_increment(other, wrap), retry=never)


def test_error_of_a_later_attempt_is_not_retried(
    client: Connection, other: Connection, io_mode: IOMode
) -> None:
    increment, runs = make_conflicting_increment(other, swallow), []

    def function(connection: Connection) -> None:
        runs.append(1)
        increment(connection)
        raise KeyError

    with pytest.raises(KeyError):
        io_mode.run_transaction(client, function)
    assert len(runs) == 2
