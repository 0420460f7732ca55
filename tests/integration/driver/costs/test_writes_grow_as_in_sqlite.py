"""The cost of writes and transactions grows with table size only where it grows in SQLite.

All server work counts: guards, fetches, dry runs, locks and commit checks. The same statements run
on plain SQLite and through the driver, at two table sizes:

- ORM operations run on both sides of the fetch limit, to find where dry runs begin (`growth`).
- Single SQL statements run below the limit, where a tighter bound holds (`excess`).

The known exceptions are in `cliffs.py`.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from random import Random

import pytest

from pyrqlite._database.state import key_ranges
from pyrqlite._plan import sandboxing
from pyrqlite._sandbox import loaded_predicates
from pyrqlite._transaction import dry_run_cost
from pyrqlite._transaction.log import next_keys
from pyrqlite._transaction.workspace import predicate_queries, table_cache
from tests.integration.driver.costs import shop, tenants
from tests.integration.driver.costs.cliffs import CLIFFS, ORM_CLIFFS, SQL_CLIFFS, UNUSED_SUBQUERY
from tests.integration.driver.costs.database_pair import Counts, DatabasePair, Work, database_pair
from tests.integration.driver.costs.operations import JOBS, READS, WRITES
from tests.integration.driver.costs.tenants import Operation, Recorder
from tests.support.generators.schemas import Schema, literal, random_schema
from tests.support.generators.statements import Statements
from tests.support.generators.steps import Step
from tests.support.limits import fetch_limits
from tests.support.properties import slow_except

pytestmark = pytest.mark.filterwarnings(
    "ignore::pyrqlite.errors.DeterminismWarning",
    "ignore:Skipped unsupported reflection of expression",
)

# Table sizes for ORM operations. With `low_limits`, only the smaller tables can be fetched whole.
BELOW_LIMIT, ABOVE_LIMIT = 200, 800
SHORT, LONG = 6, 24  # items in a list or a loop

# Table sizes for SQL statements. Both exceed the 101 rows that are prefetched for an index value,
# which makes those rows a constant cost.
SMALL, LARGE = 130, 330
NOISE = LARGE - SMALL  # a scan takes several steps for each row
STEPS_OF_STATEMENT, STEPS_OF_ROW = 3000, 500
FETCHED_AHEAD = 120
# A fetch measures its rows and then reads them, a split write counts them first, and the commit checks again.
SCANS_IN_TRANSACTION = 12

BEFORE_WRITES = ", before any write"
FIRST_READS = {name + BEFORE_WRITES: read for name, read in READS.items()}
GROUPS = {"writes": WRITES, "reads": READS, "first_reads": FIRST_READS, "jobs": JOBS}
OPERATIONS = WRITES | READS | FIRST_READS | JOBS

with_and_without_analyze = pytest.mark.parametrize(
    "analyze", [False, True], ids=["no_statistics", "analyze"]
)


@contextmanager
def both_sizes(
    script: Callable[[int], str], rows: tuple[int, int] = (SMALL, LARGE), *, foreign_keys: bool
) -> Iterator[Sequence[DatabasePair]]:
    with (
        database_pair(script(rows[0]), foreign_keys=foreign_keys) as small,
        database_pair(script(rows[1]), foreign_keys=foreign_keys) as large,
    ):
        yield small, large


@pytest.fixture
def low_limits(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Lower the driver's limits, most to an eighth, so that 800 rows make a large table."""
    monkeypatch.setattr(predicate_queries, "MAX_SCALE", 2)
    monkeypatch.setattr(loaded_predicates, "_MAX_PREDICATES", 250)
    monkeypatch.setattr(loaded_predicates, "_MIN_LIST", 2)
    monkeypatch.setattr(loaded_predicates, "_LONG_PREFIX", 125)
    monkeypatch.setattr(dry_run_cost, "_REQUEST_COST", 125)
    monkeypatch.setattr(key_ranges, "_MAX_KEYS", 50)
    monkeypatch.setattr(table_cache, "_FETCHES_BEFORE_COPY", 10**9)  # too large to copy
    monkeypatch.setattr(next_keys, "_MAX_AGE_SECONDS", -1)  # as on a slow network

    with fetch_limits(250):
        yield


@pytest.fixture
def recorder() -> Iterator[Recorder]:
    with tenants.recording(ABOVE_LIMIT) as recorder:
        yield recorder


@contextmanager
def tenant_databases(
    recorder: Recorder, analyze: bool, index: str = ""
) -> Iterator[Sequence[DatabasePair]]:
    def script(size: int) -> str:
        return f"{recorder.script(size)} {index}; {'ANALYZE' if analyze else ''}"

    warm_up: Work = [
        *((sql, ()) for sql in tenants.UPDATES.values()),
        *recorder.statements(WRITES["create"], SHORT),
    ]
    with both_sizes(script, (BELOW_LIMIT, ABOVE_LIMIT), foreign_keys=True) as sizes:
        for pair in sizes:
            pair.count(warm_up, in_transaction=True)  # creates the system tables
        yield sizes


def transaction(
    recorder: Recorder, operation: Operation, length: int, *, after_writes: bool
) -> Work:
    """Return an operation's statements, optionally after a write to each table that they use."""
    work = recorder.statements(operation, length)
    assert work
    if not after_writes:
        return work

    used = re.findall(r'(?:FROM|JOIN|UPDATE|INTO) "?(\w+)', " ".join(sql for sql, _ in work))
    updates = [(sql, ()) for table, sql in tenants.UPDATES.items() if table in used]
    return [*updates, *work]


def checked_count(pair: DatabasePair, work: Work) -> Counts:
    """Measure a transaction, and check that it returns SQLite's results."""
    counts = pair.count(work, in_transaction=True)
    if any(sql.startswith("INSERT") for sql, _ in work):  # generated keys may have gaps
        assert list(map(len, pair.results)) == list(map(len, pair.plain_results)), work
    else:
        assert pair.results == pair.plain_results, work
    return counts


def symptoms(small: Counts, large: Counts, longer: Counts, statements: int) -> Iterator[str]:
    """Compare a transaction on small tables, on large tables, and with longer lists and loops."""
    if small.dry_runs:
        yield "dry runs on small tables"
    if large.dry_runs > small.dry_runs and large.rows < BELOW_LIMIT:
        yield "dry runs grow with the table"
    if longer.dry_runs > large.dry_runs + 2 or (longer.dry_runs and not large.dry_runs):
        yield "dry runs grow with the list"

    if large.fetched - small.fetched > 3 * (large.rows - small.rows) + 50:
        yield "fetches grow with the table"
    if longer.fetched > 6 * large.fetched + 2 * longer.rows + 50:
        yield "fetches grow faster than the list"

    # The driver may repeat SQLite's work ten times. A new scan takes over two steps for each row.
    allowed = 10 * max(0, large.plain - small.plain) + 2 * (ABOVE_LIMIT - BELOW_LIMIT)
    if large.ours - small.ours > allowed and not large.dry_runs:
        yield "steps grow with the table"
    if longer.ours / longer.plain > max(10, 2 * large.ours / large.plain):
        yield "steps grow faster than the list"

    allowed = 10 * longer.plain + STEPS_OF_ROW * (longer.rows + longer.fetched) + 5000 * statements
    if longer.ours > allowed and not longer.dry_runs:
        yield "steps far exceed SQLite's"


def growth(
    sizes: Sequence[DatabasePair], recorder: Recorder, operation: Operation, *, after_writes: bool
) -> str:
    """Describe the cost of `operation` if it has a cliff. Otherwise return an empty string."""
    short = transaction(recorder, operation, SHORT, after_writes=after_writes)
    long = transaction(recorder, operation, LONG, after_writes=after_writes)

    # Extra steps may be one-time work, such as loading the schema, so confirm them in a second run.
    for _ in range(2):
        small, large = (checked_count(pair, short) for pair in sizes)
        longer = large if long == short else checked_count(sizes[1], long)
        found = ", ".join(symptoms(small, large, longer, len(long)))
        if not found.startswith("steps"):
            break

    if not found:
        return ""
    return f"{found}: {small}, {large}, {longer}, most in {sizes[1].counter.by_statement.most_common(1)}"


@with_and_without_analyze
@pytest.mark.parametrize("group", GROUPS)
@pytest.mark.usefixtures("low_limits")
def test_orm_operations(recorder: Recorder, group: str, analyze: bool) -> None:
    problems = []
    with tenant_databases(recorder, analyze) as sizes:
        for name, operation in GROUPS[group].items():
            cost = growth(sizes, recorder, operation, after_writes=name in WRITES | READS)
            is_listed = name in ORM_CLIFFS and ORM_CLIFFS[name].analyze in (None, analyze)
            if cost and not is_listed:
                problems.append(f"{name!r} is a new cliff: {cost}")
            elif is_listed and not cost:
                problems.append(f"{name!r} is no longer a cliff: remove it from cliffs.py")

    assert not problems, "\n".join(problems)


@with_and_without_analyze
@pytest.mark.parametrize("index", sorted({cliff.index for cliff in ORM_CLIFFS.values()}))
@pytest.mark.usefixtures("low_limits")
def test_orm_workarounds(recorder: Recorder, index: str, analyze: bool) -> None:
    problems = []
    with tenant_databases(recorder, analyze, index) as sizes:
        for name, cliff in ORM_CLIFFS.items():
            if cliff.index != index or not cliff.has_workaround:
                continue

            operation = cliff.rewrite or OPERATIONS[name]
            if recorder.outcome(operation, LONG) != recorder.outcome(OPERATIONS[name], LONG):
                problems.append(f"the workaround for {name!r} changes the outcome")

            after_writes = name in WRITES | READS and not cliff.run_first
            if cost := growth(sizes, recorder, operation, after_writes=after_writes):
                problems.append(f"the workaround for {name!r} is a cliff: {cost}")

    assert not problems, "\n".join(problems)


def test_cliffs_are_documented() -> None:
    lines = sandboxing.__doc__.replace("\n  ", " ")
    item = r"^- (.+): (?:fetches|the server scans) .+ Workaround: (.+)$"
    documented = dict(re.findall(item, lines, re.MULTILINE))

    assert documented.keys() == CLIFFS.keys()
    for construct, examples in CLIFFS.items():
        has_workaround = not documented[construct].startswith("None")
        assert {cliff.has_workaround for cliff in examples} == {has_workaround}, construct

    assert ORM_CLIFFS.keys() <= OPERATIONS.keys()
    assert len(ORM_CLIFFS) <= 45, "fix the new cliff instead of listing it"


def excess(sizes: Sequence[DatabasePair], work: Work, *, in_transaction: bool) -> str:
    """Describe the cost of `work` if it exceeds the bound. Otherwise return an empty string."""
    for pair in sizes:
        pair.count(work, in_transaction=in_transaction)  # creates the plans and system tables

    small, large = (pair.count(work, in_transaction=in_transaction) for pair in sizes)
    scans = SCANS_IN_TRANSACTION if in_transaction else 1
    more_steps, more_fetched = large.plain - small.plain, large.fetched - small.fetched
    beyond = [
        cost.ours - scans * cost.plain - STEPS_OF_ROW * (cost.rows + cost.fetched)
        for cost in (small, large)
    ]
    if (
        beyond[1] <= min(beyond[0] + NOISE, STEPS_OF_STATEMENT * len(work))
        # The sandbox needs the rows that SQLite visits, and each visit takes a step.
        and more_fetched <= max(0, more_steps)
        and large.fetched <= FETCHED_AHEAD + large.plain
    ):
        return ""
    return f"{small}, {large}, most in {sizes[1].counter.by_statement.most_common(1)}"


def in_shop(kind: str, statements: Sequence[str]) -> Work:
    keys = [(f"{number:032x}" if kind == "uuid" else number,) for number in range(3, 9)]
    return [(shop.spell(kind, sql), keys if "?" in sql else ()) for sql in statements]


SHOP_PARAMETERS = ("kind", "foreign_keys", "is_tracked")
SHOPS = [
    ("uuid", True, False),
    ("composite", True, True),
    ("rowid", False, True),
    ("autoincrement", True, False),
]
each_shop = pytest.mark.parametrize(SHOP_PARAMETERS, SHOPS)


@pytest.fixture
def shops(kind: str, foreign_keys: bool, is_tracked: bool) -> Iterator[Sequence[DatabasePair]]:
    with both_sizes(partial(shop.script, kind), foreign_keys=foreign_keys) as sizes:
        for pair in sizes if is_tracked else ():
            pair.connection.admin.track()
        yield sizes


@pytest.mark.parametrize(SHOP_PARAMETERS, slow_except(SHOPS, "uuid"))
def test_writes_in_autocommit_mode(shops: Sequence[DatabasePair], kind: str) -> None:
    found = {sql: excess(shops, in_shop(kind, [sql]), in_transaction=False) for sql in shop.WRITES}
    assert not {sql: cost for sql, cost in found.items() if cost}


@each_shop
@pytest.mark.slow
def test_first_reads_of_transactions(shops: Sequence[DatabasePair], kind: str) -> None:
    found = {
        sql: excess(shops, in_shop(kind, [sql, shop.NEW_NOTE]), in_transaction=True)
        for sql in shop.READS
    }
    assert not {sql: cost for sql, cost in found.items() if cost}


@each_shop
@pytest.mark.slow
def test_statements_after_writes(shops: Sequence[DatabasePair], kind: str) -> None:
    transactions = [[*shop.UPDATES, sql] for sql in shop.WRITES]
    transactions += [[shop.NEW_SALE, shop.NEW_NOTE, *shop.UPDATES, sql] for sql in shop.READS]
    found = {
        transaction[-1]: excess(shops, in_shop(kind, transaction), in_transaction=True)
        for transaction in transactions
    }
    assert not {sql: cost for sql, cost in found.items() if bool(cost) != (sql in SQL_CLIFFS)}


@pytest.mark.parametrize(SHOP_PARAMETERS, slow_except(SHOPS, "uuid"))
def test_sql_workarounds(shops: Sequence[DatabasePair], kind: str) -> None:
    writes = [shop.NEW_SALE, shop.NEW_NOTE, *shop.UPDATES]
    for sql, cliff in SQL_CLIFFS.items():
        assert excess(shops, in_shop(kind, [*writes, sql]), in_transaction=True), sql
        if not cliff.has_workaround:
            continue

        statements = [sql, *writes] if cliff.run_first else [*writes, *cliff.rewrite]
        assert not excess(shops, in_shop(kind, statements), in_transaction=True), sql


def model_script(schema: Schema, size: int) -> str:
    """Return the setup script for a model checker schema, with indexes and many unrelated rows."""
    script = schema.statements[: len(schema.tables)]
    for table in schema.tables:
        indexed = [
            "id",
            "name",
            "n",
            "state",
            ", ".join(table.reference),
            "owner" * bool(table.owner),
        ]
        script += [
            f"CREATE INDEX {table.name}_{n} ON {table.name} ({terms})"
            for n, terms in enumerate(indexed)
            if terms
        ]
        columns = ", ".join([*table.key, *table.reference, "name, n, state"])
        for number in [*range(1, 6), *range(20, 20 + size)]:
            values = [
                value
                for keyed_table in (table, table.parent)
                if keyed_table
                for value in keyed_table.key_of(number)
            ]
            if number < 20:
                values += ["abcde"[number - 1], number - 1, "new"]
            else:  # the model checker has only 256 string and blob keys
                values = [
                    value + value[:1] * (1 + number // 256)
                    if isinstance(value, str | bytes)
                    else value
                    for value in values
                ]
                values += [f"z{number}", 7, "old"]
            script.append(
                f"INSERT OR IGNORE INTO {table.name} ({columns}) VALUES ({', '.join(map(literal, values))})"
            )
    return ";".join([*script, *schema.statements[len(schema.tables) :]])


@pytest.mark.parametrize("seed", [2, 3, 4, 7])
@pytest.mark.slow
def test_model_checker_writes(seed: int) -> None:
    random = Random(seed)
    schema = random_schema(random)
    statements, found = Statements(random, schema), {}
    makers: list[Callable[[], Step]] = [
        statements.insert,
        statements.many,
        *[partial(statements.step, "<write>")] * 4,
    ]
    with both_sizes(partial(model_script, schema), foreign_keys=seed % 2 == 0) as sizes:
        for _ in range(50):
            statements.turn_to_any_table()
            step = random.choice(makers)()
            work = [(step.sql, step.parameters)]
            for in_transaction in (
                (False, True) if all(pair.accepts(work) for pair in sizes) else ()
            ):
                found[step.sql, in_transaction] = excess(sizes, work, in_transaction=in_transaction)
    assert len(found) > 40
    assert not {
        (sql, mode): cost
        for (sql, mode), cost in found.items()
        if cost and not (mode and UNUSED_SUBQUERY in sql)
    }
