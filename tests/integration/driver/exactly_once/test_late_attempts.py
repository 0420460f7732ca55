"""A first attempt that arrives after its retry does not change the reported outcome."""

import time
from functools import partial

import pytest

from pyrqlite import IntegrityError, OutcomeUnknownError, SerializationError
from pyrqlite.connection import Connection
from tests.integration.driver.proxied_sites import Site
from tests.support.proxy import (
    APPLY,
    INVALIDATE,
    Act,
    drop_request,
    drop_response,
    forward,
    hold,
    wrap_action,
)

pytestmark = pytest.mark.slow

SECONDS = 0.9
INSERT = "INSERT INTO t VALUES (2, 20)"


def nothing() -> None:
    """A no-op callback."""


def insert(connection: Connection) -> None:
    connection.execute(INSERT)


def transfer(connection: Connection) -> None:
    (n,) = connection.execute("SELECT n FROM t WHERE id = 1").fetchone()
    connection.execute("UPDATE t SET n = ? WHERE id = 1", (n + 1,))
    connection.commit()


def test_retry_succeeded(bank: Site) -> None:
    proxy = bank.add_proxy({APPLY: [hold]})
    connection = bank.connect(proxy, timeout=SECONDS)
    cursor = connection.execute("UPDATE t SET n = n + 1")
    assert cursor.rowcount == 1
    proxy.release_held()
    assert bank.rows() == [(1, 1)]


@pytest.mark.parametrize("response", [[], [drop_response], [drop_request, drop_response]])
def test_retry_violated_a_constraint(bank: Site, response: list[Act]) -> None:
    retry = wrap_action(
        partial(bank.direct.execute, INSERT),
        forward,
        partial(bank.direct.execute, "DELETE FROM t WHERE id = 2"),
    )
    proxy = bank.add_proxy({APPLY: [hold, retry], INVALIDATE: response})
    connection = bank.connect(proxy, timeout=SECONDS)
    with pytest.raises(IntegrityError):
        insert(connection)
    proxy.release_held()  # the held attempt would no longer violate the constraint
    assert bank.rows() == [(1, 0)]
    assert proxy.unused() == []


@pytest.mark.parametrize("response", [[], [drop_response], [drop_request, drop_response]])
def test_retry_conflicted(bank: Site, response: list[Act]) -> None:
    retry = wrap_action(partial(bank.direct.execute, "UPDATE t SET n = 50"), forward, nothing)
    proxy = bank.add_proxy({APPLY: [hold, retry], INVALIDATE: response})
    connection = bank.connect(proxy, timeout=SECONDS, autocommit=False)
    with pytest.raises(SerializationError):
        transfer(connection)
    partial(bank.direct.execute, "UPDATE t SET n = 0")()
    proxy.release_held()
    assert bank.rows() == [(1, 0)]
    transfer(connection)
    assert bank.rows() == [(1, 1)]


@pytest.mark.parametrize("response", [[], [drop_response], [drop_request, drop_response]])
def test_retry_saw_a_change_that_was_later_reverted(bank: Site, response: list[Act]) -> None:
    """The commit is resent with a new idempotency key."""
    other = partial(bank.direct.execute, "UPDATE t SET n = 50")
    retry = wrap_action(other, forward, partial(bank.direct.execute, "UPDATE t SET n = 0"))
    proxy = bank.add_proxy({APPLY: [hold, retry], INVALIDATE: response})
    transfer(bank.connect(proxy, timeout=SECONDS, autocommit=False))
    assert proxy.count(APPLY) == 3
    proxy.release_held()
    assert bank.rows() == [(1, 1)]


def test_first_attempt_arrives_between_retry_and_invalidation(bank: Site) -> None:
    retry = wrap_action(
        partial(bank.direct.execute, INSERT),
        forward,
        partial(bank.direct.execute, "DELETE FROM t WHERE id = 2"),
    )
    proxy = bank.add_proxy({APPLY: [hold, retry]})
    proxy.script(INVALIDATE, wrap_action(proxy.release_held, forward, nothing))
    connection = bank.connect(proxy, timeout=SECONDS)
    cursor = connection.execute(INSERT)
    assert (cursor.rowcount, cursor.lastrowid) == (1, 2)
    assert bank.rows() == [(1, 0), (2, 20)]


def test_without_exactly_once_error_says_write_may_still_apply(bank: Site) -> None:
    proxy = bank.add_proxy({APPLY: [hold]})
    connection = bank.connect(proxy, timeout=SECONDS, exactly_once=False)
    with pytest.raises(OutcomeUnknownError, match="may still be"):
        insert(connection)
    assert bank.rows() == [(1, 0)]
    proxy.release_held()
    assert bank.rows() == [(1, 0), (2, 20)]


@pytest.mark.parametrize("days", [-30, 30], ids=["slow", "fast"])
def test_clock_skew_of_a_month(bank: Site, monkeypatch: pytest.MonkeyPatch, days: int) -> None:
    """While a response is lost, another client expires old keys according to its own clock."""
    other = bank.connect(bank.add_proxy({}))
    other.execute("UPDATE t SET n = 0")
    now = time.time()

    def trim() -> None:
        with monkeypatch.context() as patch:
            patch.setattr(time, "time", lambda: max(now, now + days * 86400))
            other._session.database.idempotency_keys.expire()
            other.execute("UPDATE t SET n = n + 100")

    proxy = bank.add_proxy({APPLY: [wrap_action(nothing, drop_response, trim)]})
    connection = bank.connect(proxy)
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", lambda: min(now, now + days * 86400))
        connection.execute("UPDATE t SET n = n + 1")
    assert bank.rows() == [(1, 101)]
