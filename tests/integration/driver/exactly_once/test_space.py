"""Idempotency keys take little space, and a request is not reapplied after its key expires."""

import itertools
import json
import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite._database.state.database import forget_clusters
from pyrqlite._database.system_tables.idempotency_keys import (
    GENERATION_SECONDS,
    KEPT_GENERATIONS,
    MAX_RENEWALS,
    REFUSED,
)
from pyrqlite._plan.binding.system_table_names import GENERATION, IDEMPOTENCY_KEYS
from tests.support.clients import as_process
from tests.support.meter import measure
from tests.support.plain_http import send_once
from tests.support.proxy import (
    APPLY,
    Act,
    Proxy,
    drop_request,
    drop_response,
    forward,
    wrap_action,
)
from tests.support.servers import RunningServer

MONTH = 30 * 86400


class Counter:
    """A counter incremented by short-lived connections, with a fake clock."""

    def __init__(self, url: str) -> None:
        self.url, self.now = url, time.time()
        self.run("CREATE TABLE t (n INTEGER CHECK (n >= 0))")
        self.run("INSERT INTO t VALUES (0)")

    def run(self, sql: str, url: str | None = None, process: int = 1) -> Any:
        # In process 0, this connection would share keys with connections left by other tests.
        options = as_process(process)
        with closing(
            pyrqlite.connect(url or self.url, autocommit=True, exactly_once=True, **options)
        ) as db:
            cursor = db.execute(sql)
            return cursor.description and cursor.fetchone()[0]

    def add(self, url: str | None = None, process: int = 1) -> None:
        self.run("UPDATE t SET n = n + 1", url, process)

    def add_in_new_processes(self, count: int, seconds_between: float) -> None:
        for _ in range(count):
            forget_clusters()
            self.now += seconds_between
            self.add()

    def restore_without_keys(self) -> None:
        """Drop the idempotency tables, as restoring a plain file does, then write as a new process."""
        drops = [f"DROP TABLE {table}" for table in (IDEMPOTENCY_KEYS, GENERATION)]
        send_once(self.url, "POST", "/db/execute", json.dumps(drops).encode())
        self.add(process=2)

    def value(self) -> int:
        return int(self.run("SELECT n FROM t"))

    def keys(self) -> int:
        return int(self.run(f"SELECT count(*) FROM {IDEMPOTENCY_KEYS}"))


@pytest.fixture
def counter(server: RunningServer) -> Iterator[Counter]:
    made = Counter(server.url)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "time", lambda: made.now)
        yield made


def test_one_row_for_each_burst_of_writes_until_it_expires(counter: Counter) -> None:
    for _ in range(2 * KEPT_GENERATIONS):
        counter.add()
        with pytest.raises(pyrqlite.IntegrityError):
            counter.run("UPDATE t SET n = -1")
        counter.now += GENERATION_SECONDS
    assert (counter.value(), counter.keys()) == (2 * KEPT_GENERATIONS, KEPT_GENERATIONS)
    assert [measure(counter.add).entries for _ in range(3)] == [2, 1, 1]


def test_one_row_for_each_thread(counter: Counter) -> None:
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(counter.add, [None] * 100))
    assert counter.value() == 100
    assert counter.keys() <= 8


def test_a_forked_process_has_its_own_row(counter: Counter) -> None:
    with closing(pyrqlite.connect(counter.url, autocommit=True, exactly_once=True)) as inherited:
        if not (child := os.fork()):
            try:
                inherited.execute("UPDATE t SET n = n + 1")
            finally:
                os._exit(0)
        os.waitpid(child, 0)
    counter.add()
    assert (counter.value(), counter.keys()) == (2, 2)


def test_keys_of_exited_processes_expire(counter: Counter) -> None:
    counter.add_in_new_processes(3 * KEPT_GENERATIONS, GENERATION_SECONDS + 60)
    assert counter.keys() == KEPT_GENERATIONS


def test_keys_expire_after_one_write_with_a_future_date(counter: Counter) -> None:
    counter.add_in_new_processes(1, 12 * MONTH)
    counter.now -= 12 * MONTH

    counter.add_in_new_processes(2 * KEPT_GENERATIONS, GENERATION_SECONDS)

    assert counter.keys() == KEPT_GENERATIONS


def test_many_renewals_end_a_generation(counter: Counter) -> None:
    counter.add_in_new_processes(1, 100 * MONTH)
    counter.now -= 100 * MONTH
    counter.run(f"UPDATE {GENERATION} SET renewals = {MAX_RENEWALS}")
    counter.add_in_new_processes(KEPT_GENERATIONS, GENERATION_SECONDS)
    assert counter.keys() == KEPT_GENERATIONS


@pytest.mark.parametrize("skew", [-MONTH, 0, MONTH])
def test_duplicate_request_is_rejected_at_any_later_time(counter: Counter, skew: int) -> None:
    with Proxy(counter.url) as proxy:
        counter.now += skew
        counter.add(proxy.url)
        counter.add(proxy.url)
        counter.now -= skew
        for others in range(KEPT_GENERATIONS + 2):
            for message in proxy.seen:
                assert (REFUSED.encode() in proxy.forward(message)) == (message.step == APPLY)
            assert counter.value() == 2 + others
            counter.add_in_new_processes(1, 2 * MONTH)
    assert counter.keys() == KEPT_GENERATIONS


def test_clocks_that_disagree_do_not_expire_a_key(counter: Counter) -> None:
    def others() -> None:
        for step in itertools.islice(itertools.cycle([MONTH, -2 * MONTH, MONTH]), 39):
            counter.add_in_new_processes(1, step)

    with Proxy(counter.url, {APPLY: [wrap_action(bool, drop_response, others)]}) as proxy:
        counter.add(proxy.url)
    assert counter.value() == 40


@pytest.mark.parametrize(("act", "applied"), [(drop_response, 1), (drop_request, 0)])
def test_a_key_that_expires_before_the_retry(counter: Counter, act: Act, applied: int) -> None:
    def others() -> None:
        counter.add_in_new_processes(KEPT_GENERATIONS, MONTH)
        counter.now -= KEPT_GENERATIONS * MONTH

    with Proxy(counter.url, {APPLY: [act, wrap_action(others, forward, bool)]}) as proxy:
        with pytest.raises(pyrqlite.OutcomeUnknownError, match="expired"):
            counter.add(proxy.url)
        counter.add(proxy.url)
    assert counter.value() == applied + KEPT_GENERATIONS + 1


def test_late_request_after_restore_without_keys(counter: Counter) -> None:
    with Proxy(counter.url) as proxy:
        counter.add(proxy.url)
        counter.restore_without_keys()
        for message in proxy.seen:
            proxy.forward(message)
        assert counter.value() == 2
        # The process still has a key from the old database, and replaces it without an error.
        for _ in range(2):
            counter.add(proxy.url)
    assert (counter.value(), counter.keys()) == (4, 2)


def test_retry_after_restore_without_keys(counter: Counter) -> None:
    with Proxy(
        counter.url, {APPLY: [wrap_action(bool, drop_response, counter.restore_without_keys)]}
    ) as proxy:
        with pytest.raises(pyrqlite.OutcomeUnknownError, match="replaced"):
            counter.add(proxy.url)
        counter.add(proxy.url)
    assert counter.value() == 3
