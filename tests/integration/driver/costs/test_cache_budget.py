"""All caches together stay under the documented 30 MB, and keep the statements that recur."""

import gc
import subprocess
import sys
import weakref
from collections.abc import Callable
from contextlib import closing

import apsw
import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite._plan.plan import plan
from pyrqlite._runtime import cache
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import parse
from tests import ROOT


def repeat(text: str, times: int) -> str:
    return ", ".join([text] * times)


# The number of distinct statements, and a function that generates their SQL.
WORKLOADS: dict[str, tuple[int, Callable[[int], str]]] = {
    "lists": (90, lambda n: f"SELECT id, {n} FROM book WHERE id IN ({repeat('?', 800 + n)})"),
    "batches": (
        70,
        lambda n: (
            f"INSERT INTO book (title, pages) VALUES {repeat('(?, ?)', 300 + n)} RETURNING id"
        ),
    ),
    "cases": (
        80,
        lambda n: (
            f"UPDATE book SET pages = CASE {'WHEN id = ? THEN ? ' * (250 + n)} END WHERE id = 1"
        ),
    ),
    "literals": (700, lambda n: f"SELECT '{n}{'x' * 12_000}' FROM book WHERE id = 1"),
    "short": (2000, lambda n: f"UPDATE book SET pages = {n} WHERE id = 1"),
}


def live_bytes() -> int:
    """Return the memory used by Python objects and SQLite. This is much faster than tracemalloc.

    Call this only in a new process. If another test has left a MagicMock, the walk never ends,
    because asking for a MagicMock's size creates another MagicMock.
    """
    gc.collect()
    pending, sizes = gc.get_objects(), {}
    while pending:
        if id(referent := pending.pop()) not in sizes:
            sizes[id(referent)] = sys.getsizeof(referent)
            pending += gc.get_referents(referent)
    return sum(sizes.values()) + apsw.memory_used()


def fill_the_cache() -> None:
    """Fill the budget with statements that take little memory."""
    for number in range(500):
        parse(f"SELECT {number}")


def growth(interface: str, workload: str, target: str = ":memory:") -> int:
    connection = sys.modules[interface].connect(target)
    connection.executescript("""
        CREATE TABLE book (id INTEGER PRIMARY KEY, title TEXT, pages INTEGER CHECK (pages >= 0));
        INSERT INTO book VALUES (1, 'Emma', 474)
    """)
    count, text = WORKLOADS[workload]

    def run(number: int) -> None:
        sql = text(number)
        cursor = connection.execute(sql, list(range(sql.count("?"))))
        assert cursor.fetchall() if cursor.description else cursor.rowcount == 1
        connection.commit()

    run(0)  # lazy imports
    before = live_bytes()
    for number in range(1, count):
        run(number)
    grown = live_bytes() - before
    connection.close()
    return grown


@pytest.mark.slow
@pytest.mark.parametrize("workload", WORKLOADS)
@pytest.mark.parametrize("interface", [pyrqlite.__name__, pyrqlite.sqlite3.__name__])
@pytest.mark.own_process
def test_the_driver_and_the_embedded_server_stay_under_30_mb(interface: str, workload: str) -> None:
    # A new process starts with empty caches.
    command = [
        sys.executable,
        "-m",
        "tests.integration.driver.costs.test_cache_budget",
        interface,
        workload,
    ]
    grown = int(subprocess.check_output(command, cwd=ROOT, timeout=600))
    assert grown < 30_000_000


@pytest.mark.parametrize(
    "sql", ["DELETE FROM author WHERE id = {}", "SELECT * FROM survey WHERE id > {}"]
)
@pytest.mark.own_process
@pytest.mark.slow
def test_short_statements_with_large_plans_stay_within_the_budget(
    sql: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cache, "MAX_BYTES", 1_000_000)
    monkeypatch.setattr(cache, "_SWEEP_BYTES", 100_000)
    answers = ", ".join(f"answer_{n}" for n in range(200))
    with closing(pyrqlite.connect(":memory:", embedded={"fk": True})) as connection:
        connection.executescript(
            f"CREATE TABLE survey (id INTEGER PRIMARY KEY, {answers});"
            "CREATE TABLE author (id INTEGER PRIMARY KEY);"
            + "".join(
                f"CREATE TABLE book_{n} (author REFERENCES author ON DELETE CASCADE);"
                for n in range(20)
            )
        )

        def run(numbers: range) -> int:
            for number in numbers:
                connection.execute(sql.format(number))
                connection.commit()
            return live_bytes() - apsw.memory_used()

        run(range(1))  # lazy imports
        fill_the_cache()
        before = run(range(1))
        assert run(range(1, 120)) - before < 1_500_000


@pytest.mark.parametrize("terms", [1, 2000])
def test_a_recurring_statement_outlives_others(terms: int) -> None:
    sql = f"UPDATE book SET pages = CASE {'WHEN id = ? THEN ? ' * terms} END"
    recurring = weakref.ref(plan(parse(sql), None))
    unused = weakref.ref(plan(parse(f"{sql} WHERE id = 1"), None).statement)
    for number in range(400):
        plan(parse(f"SELECT '{number}{'x' * 15_000}'"), None)
        assert plan(parse(sql), None) is recurring()
    assert unused() is None


@pytest.mark.own_process
@pytest.mark.slow
def test_the_comments_of_a_long_statement_are_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache, "MAX_BYTES", 1_000_000)
    monkeypatch.setattr(cache, "_SWEEP_BYTES", 100_000)
    sql = f"SELECT '{'x' * 20_000}'"
    fill_the_cache()
    statement, before = parse(sql), live_bytes()
    for number in range(200):
        assert parse(f"{sql} /* trace {number} */") is statement
    assert live_bytes() - before < 1_500_000


def test_a_plan_does_not_keep_the_values_of_a_write_that_found_no_row() -> None:
    with closing(pyrqlite.connect(":memory:", autocommit=True)) as connection:
        connection.execute("CREATE TABLE book (id INTEGER PRIMARY KEY, cover)")
        value = "x" * 100_000
        references = sys.getrefcount(value)
        connection.execute("UPDATE book SET cover = ? WHERE id = 1 RETURNING id", [value])
        gc.collect()
        assert sys.getrefcount(value) == references


def test_a_huge_statement_is_kept_only_while_it_is_used() -> None:
    sql = f"SELECT '{'x' * 3_000_000}'"
    statement = parse(sql)
    assert parse(sql) is statement
    reference = weakref.ref(plan(statement, None).statement)
    del statement
    assert reference() is None


def test_the_budget_does_not_keep_an_old_schema_alive() -> None:
    schema = Schema(1, False, {}, {}, {})
    reference = weakref.ref(plan(parse("SELECT 1"), schema))
    schema.drop_plans()
    assert reference() is None


if __name__ == "__main__":
    sys.stdout.write(f"{growth(*sys.argv[1:])}\n")
