"""Inject each kind of fault at each stage of a write.

The write is either applied exactly once, or reported as unknown and never repeated.
"""

from collections.abc import Callable
from dataclasses import dataclass

import pytest

from pyrqlite import OperationalError, OutcomeUnknownError
from pyrqlite._plan.binding.system_table_names import IDEMPOTENCY_KEYS
from pyrqlite.connection import Connection
from tests.integration.driver.proxied_sites import Site
from tests.support.io_modes import asyncio_is_slow
from tests.support.proxy import (
    APPLY,
    DRY_RUN,
    INVALIDATE,
    TABLE,
    Act,
    bad_gateway,
    cut_response,
    delay_request,
    delay_response,
    drop_request,
    drop_response,
    duplicate,
    forward,
    reset,
)
from tests.support.rqlited import wait_until

pytestmark = pytest.mark.main

io_mode = asyncio_is_slow

QUICK = (drop_request, drop_response, reset, cut_response, bad_gateway)
DELAYS = (delay_response, delay_request)
QUICKLY = 0.9
BEFORE = [(1, 0)]
COUNT = "UPDATE t SET n = n + 1 WHERE id = 1"


@dataclass(frozen=True)
class Work:
    """A workload. `run` returns one of the values in `returned`.

    `after` contains the table's rows once the workload has been applied exactly once.
    """

    name: str
    run: Callable[[Connection], object]
    returned: tuple[object, ...]
    after: list[tuple[int, int]]
    autocommit: bool = True
    has_dry_run: bool = False


def _insert(connection: Connection) -> object:
    cursor = connection.execute("INSERT INTO t (n) VALUES (?)", (5,))
    return cursor.rowcount, cursor.lastrowid


def _transaction(connection: Connection) -> object:
    (n,) = connection.execute("SELECT n FROM t WHERE id = 1").fetchone()
    changed = connection.execute("UPDATE t SET n = ? WHERE id = 1", (n + 1,)).rowcount
    key = connection.execute("INSERT INTO t (n) VALUES (?)", (n,)).lastrowid
    connection.commit()
    return changed, key


def _pipeline(connection: Connection) -> object:
    with connection.pipeline():
        connection.execute(COUNT)
        connection.execute("INSERT INTO t (n) VALUES (0)")
    connection.commit()
    return "committed"


WORKS = (
    Work("insert", _insert, ((1, 2),), [(1, 0), (2, 5)]),
    Work("update", lambda c: c.execute(COUNT).rowcount, (1,), [(1, 1)]),
    Work(
        "packed rows",
        lambda c: c.executemany("INSERT INTO t (n) VALUES (?)", [(7,), (8,)]).rowcount,
        (2,),
        [(1, 0), (2, 7), (3, 8)],
    ),
    Work(
        "listed rows",
        lambda c: c.executemany("UPDATE t SET n = n + ? WHERE id = 1", [(1,), (2,)]).rowcount,
        (2, -1),
        [(1, 3)],
    ),
    Work(
        "script",
        lambda c: c.executescript(f"{COUNT}; INSERT INTO t (n) VALUES (9)").rowcount,
        (-1,),
        [(1, 1), (2, 9)],
    ),
    Work(
        "returning",
        lambda c: c.execute(f"{COUNT} RETURNING n + 0").fetchall(),
        ([(1,)],),
        [(1, 1)],
        has_dry_run=True,
    ),
    Work("kept row", lambda c: c.execute(f"{COUNT} RETURNING n").fetchall(), ([(1,)],), [(1, 1)]),
    Work(
        "transaction",
        _transaction,
        ((1, 2),),
        [(1, 1), (2, 0)],
        autocommit=False,
        has_dry_run=True,
    ),
    Work("pipeline", _pipeline, ("committed",), [(1, 1), (2, 0)], autocommit=False),
)
works = pytest.mark.parametrize(
    "work",
    [
        pytest.param(work, id=work.name, marks=[pytest.mark.slow] * (work.name == "kept row"))
        for work in WORKS
    ],
)
# One workload for each way of storing counts: single statement, several statements, commit.
FEW = [work for work in WORKS if work.name in ("insert", "listed rows", "transaction")]
few_works = pytest.mark.parametrize("work", FEW, ids=lambda work: work.name)


def faults(*acts: Act) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("fault", acts, ids=lambda act: act.__name__)


def repeat_fault(fault: Act) -> list[Act]:
    """Inject `fault` into the first attempt and into the retry, if it causes one."""
    return [fault] if fault is duplicate else [fault, fault]


class TestExactlyOnce:
    def succeed(self, bank: Site, work: Work, acts: dict[str, list[Act]], timeout: float) -> None:
        proxy = bank.add_proxy(acts)
        connection = bank.connect(proxy, autocommit=work.autocommit, timeout=timeout)
        assert work.run(connection) in work.returned
        assert bank.rows() == work.after
        assert proxy.unused() == []

    @works
    @faults(*QUICK, duplicate)
    def test_write_or_commit(self, bank: Site, work: Work, fault: Act) -> None:
        self.succeed(bank, work, {APPLY: [fault]}, 30.0)

    @few_works
    @faults(drop_request, drop_response)
    def test_repeated_faults(self, bank: Site, work: Work, fault: Act) -> None:
        self.succeed(bank, work, {APPLY: [fault] * 3}, 30.0)

    @few_works
    @faults(*QUICK, duplicate)
    def test_fault_while_resolving_outcome(self, bank: Site, work: Work, fault: Act) -> None:
        self.succeed(bank, work, {APPLY: [drop_response], INVALIDATE: repeat_fault(fault)}, 30.0)

    @faults(*QUICK, duplicate)
    def test_fault_while_creating_key_table(self, bank: Site, fault: Act) -> None:
        self.succeed(bank, WORKS[0], {TABLE: repeat_fault(fault)}, 30.0)

    @pytest.mark.parametrize("step", [TABLE, APPLY, INVALIDATE])
    @faults(*DELAYS)
    def test_delays(self, bank: Site, step: str, fault: Act) -> None:
        acts: dict[str, list[Act]] = {APPLY: [drop_response]} if step == INVALIDATE else {}
        self.succeed(bank, WORKS[0], {**acts, step: [fault]}, QUICKLY)

    @pytest.mark.parametrize(
        "work", [work for work in WORKS if work.has_dry_run], ids=lambda work: work.name
    )
    @faults(*QUICK)
    @pytest.mark.usefixtures("without_sandbox")
    def test_fault_in_dry_run_never_leaves_outcome_unknown(
        self, bank: Site, work: Work, fault: Act
    ) -> None:
        proxy = bank.add_proxy({DRY_RUN: [fault]})
        connection = bank.connect(proxy, autocommit=work.autocommit)
        try:  # a dry run is resent after a lost response
            returned = work.run(connection)
        except OutcomeUnknownError:
            raise
        except OperationalError:
            assert (bank.rows(), proxy.count(APPLY)) == (BEFORE, 0)
            connection.rollback()
            returned = work.run(connection)
        assert returned in work.returned
        assert bank.rows() == work.after

    def test_vacuum_which_cannot_be_part_of_a_transaction(self, bank: Site) -> None:
        proxy = bank.add_proxy({APPLY: [forward]})
        bank.connect(proxy).execute("VACUUM")
        assert proxy.count(APPLY) == 2  # the second request releases the lock

    @pytest.mark.usefixtures("without_sandbox")
    def test_duplicated_dry_run(self, bank: Site) -> None:
        [returning] = (work for work in WORKS if work.name == "returning")
        self.succeed(bank, returning, {DRY_RUN: [duplicate]}, 30.0)

    def test_duplicated_reservation_leaves_a_gap(self, bank: Site) -> None:
        proxy = bank.add_proxy({DRY_RUN: [duplicate]})
        assert _transaction(bank.connect(proxy, autocommit=False)) == (1, 3)
        assert bank.rows() == [(1, 1), (3, 0)]
        assert proxy.unused() == []


class TestWithoutExactlyOnce:
    def unknown(self, bank: Site, work: Work, fault: Act, timeout: float) -> None:
        proxy = bank.add_proxy({APPLY: [fault]})
        connection = bank.connect(
            proxy, autocommit=work.autocommit, timeout=timeout, exactly_once=False
        )
        with pytest.raises(OutcomeUnknownError):
            work.run(connection)
        assert proxy.count(APPLY) == 1
        assert not any(IDEMPOTENCY_KEYS.encode() in message.body for message in proxy.seen)
        if fault is delay_response:  # the client may time out before the server writes
            wait_until(lambda: bank.rows() == work.after, what="the write is applied")
        elif fault is not delay_request:
            assert bank.rows() == (BEFORE if fault is drop_request else work.after)

    @works
    @faults(*QUICK)
    def test_outcome_is_unknown_and_nothing_repeated(
        self, bank: Site, work: Work, fault: Act
    ) -> None:
        self.unknown(bank, work, fault, 30.0)

    @faults(*DELAYS)
    def test_delays(self, bank: Site, fault: Act) -> None:
        self.unknown(bank, WORKS[0], fault, QUICKLY)

    @works
    def test_write_succeeds_without_faults(self, bank: Site, work: Work) -> None:
        proxy = bank.add_proxy({APPLY: [forward]})
        connection = bank.connect(proxy, autocommit=work.autocommit, exactly_once=False)
        assert work.run(connection) in work.returned
        assert bank.rows() == work.after
