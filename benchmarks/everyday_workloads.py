"""The workloads of `python -m benchmarks everyday`.

Each workload prepares a database and returns the function to measure. `target` is the driver's connection target,
or None for an in-memory sqlite3 database. Imports are local, so that a process's memory includes only what it uses.
"""

import sqlite3
import sys
import time
import unittest
from collections.abc import Callable
from typing import Any, NamedTuple

Work = Callable[[], object]


class Sample(NamedTuple):
    """One run of a workload. The peak memory is for the whole process."""

    result: object
    cpu_seconds: float
    peak_bytes: int


def measure(name: str, target: str | None) -> Sample:
    """Run a workload in this process."""
    import resource

    work = WORKLOADS[name](target)
    started = time.process_time()
    result = work()
    seconds = time.process_time() - started
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return Sample(result, seconds, peak if sys.platform == "darwin" else peak * 1024)


def in_lists(target: str | None) -> Work:
    """Query with IN lists of many lengths, as `prefetch_related` does."""
    shop = _django_shop(target)
    customers = shop.Customer.objects
    customers.bulk_create((shop.Customer(id=n, name=n) for n in range(1, 1001)), batch_size=50)
    names = customers.values_list("name")
    return lambda: sum(len(names.filter(id__in=range(size))) for size in range(1, 1000, 5))


def batches(target: str | None) -> Work:
    """Insert batches of many sizes in autocommit mode."""
    connection = _connect(target)

    def work() -> object:
        for size in range(300, 420):
            _insert(connection, size)
        return connection.execute("SELECT count(*), sum(id * stock) FROM item").fetchone()

    return work


def long_inserts(target: str | None) -> Work:
    """Run INSERTs with hundreds of VALUES rows in transactions."""
    connection = _connect(target)

    def commit(size: int) -> object:
        connection.execute("BEGIN")
        _insert(connection, size)
        connection.execute("COMMIT")
        return connection.execute("SELECT count(*), sum(price * stock) FROM item").fetchone()

    commit(20)  # Keep imports out of the measurement.
    return lambda: [commit(size) for size in range(300, 1500, 200)]


def django_tests(target: str | None) -> Work:
    """Run 40 tests on a fixture of 1,000 rows. Creating the fixture is not measured."""
    from django.test import TestCase
    from django.utils.timezone import now

    shop = _django_shop(target)

    class Case(TestCase):
        @classmethod
        def setUpTestData(cls) -> None:
            customers = [shop.Customer.objects.create(name=f"c{n}") for n in range(10)]
            for customer in customers * 99:
                customer.orders.create(at=now())

        def runTest(self) -> None:
            customer = shop.Customer.objects.get(name="c3")
            order = customer.orders.create(at=now())
            order.paid = True
            order.save()
            assert customer.orders.get(paid=True) == order
            order.delete()
            assert customer.orders.count() == 99

    def work() -> object:
        result = unittest.TestResult()
        for _ in range(40):
            Case()(result)
        Case.tearDownClass()
        assert result.wasSuccessful(), result.errors + result.failures
        return result.testsRun

    Case.setUpClass()
    return work


def fetchall(target: str | None) -> Work:
    """Fetch a million rows in a transaction."""
    connection = _connect(target)
    connection.execute(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000000) "
        "INSERT INTO item SELECT i, 'item ' || i, i / 4.0, i % 97 FROM n ORDER BY i"
    )
    if target is not None:
        connection.autocommit = False

    def work() -> object:
        rows = connection.execute("SELECT * FROM item").fetchall()
        connection.commit()
        return len(rows), rows[::100_000]

    return work


WORKLOADS = {
    workload.__name__: workload
    for workload in (in_lists, batches, long_inserts, django_tests, fetchall)
}
EMBEDDED = {"long_inserts", "django_tests"}


def _connect(target: str | None) -> Any:
    connection: Any
    if target is None:
        connection = sqlite3.connect(":memory:", isolation_level=None)
    else:
        import pyrqlite

        connection = pyrqlite.connect(target, autocommit=True)
    connection.execute(
        "CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT, price REAL, stock INT)"
    )
    return connection


def _insert(connection: Any, size: int) -> None:
    sql = "INSERT INTO item (name, price, stock) VALUES " + ", ".join(["(?, ?, ?)"] * size)
    connection.execute(sql, [value for n in range(size) for value in (f"item {n}", n / 4, n)])


def _django_shop(target: str | None) -> Any:
    import django
    from django.conf import settings
    from django.core.management import call_command

    engine = "django.db.backends.sqlite3" if target is None else "django_rqlite"
    settings.configure(
        DATABASES={"default": {"ENGINE": engine, "NAME": target or ":memory:"}},
        INSTALLED_APPS=["tests.support.django_project.shop"],
    )
    django.setup()
    call_command("migrate", run_syncdb=True, verbosity=0)
    return sys.modules["tests.support.django_project.shop.models"]
