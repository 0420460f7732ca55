"""The cost of writes and transactions grows with table size only where it grows in SQLite.

All server work counts: guards, fetches, dry runs, locks and commit checks. Bounded prefetches (the
first 101 rows for an index value, or a small table after many fetches) are a constant cost, so both
table sizes exceed 101 rows and the transactions are short. Both sizes stay below the fetch limit,
which would mask any growth.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from random import Random

import pytest

from tests.costs import shop
from tests.costs.database_pair import DatabasePair, Work, database_pair
from tests.support.generators.schemas import Schema, literal, random_schema
from tests.support.generators.statements import Statements
from tests.support.generators.steps import Step
from tests.support.slow_cases import slow_except

pytestmark = pytest.mark.filterwarnings("ignore::pyrqlite.errors.DeterminismWarning")

SMALL, LARGE = 130, 330
NOISE = LARGE - SMALL  # a scan takes several steps for each row
STEPS_OF_STATEMENT, STEPS_OF_ROW = 3000, 500
FETCHED_AHEAD = 120
# A fetch measures its rows and then reads them, a split write counts them first, and the commit checks again.
SCANS_IN_TRANSACTION = 12

# In a transaction these fetch more rows than SQLite visits, up to the limit. docs/limits.md lists them.
FETCH_ALL = {
    "SELECT count(*) FROM sale": "SQLite reads all pages too, but as one step",
    "SELECT * FROM sale JOIN buyer ON <join> ORDER BY at DESC LIMIT 5": "the join may drop any number of rows",
    "SELECT * FROM receipt WHERE email = 'e7'": "conditions are not moved into views",
    "UPDATE sale SET n = 1 WHERE at IN (SELECT value FROM json_each('[5, 6]'))": "the values are computed",
    "SELECT * FROM sale WHERE state = 'new' LIMIT 1": "without an order, the plan chooses the row",
    "SELECT * FROM sale WHERE state IN ('new', 'paid') ORDER BY state, at LIMIT 1": "each value is a fetch",
    "SELECT * FROM sale ORDER BY state LIMIT 1": "all rows tie",
}
# The subquery's rows are fetched even if SQLite never evaluates it.
UNUSED_SUBQUERY = "DO UPDATE SET n = (SELECT count(*)"


@contextmanager
def both_sizes(
    script: Callable[[int], str], *, foreign_keys: bool
) -> Iterator[Sequence[DatabasePair]]:
    with (
        database_pair(script(SMALL), foreign_keys=foreign_keys) as small,
        database_pair(script(LARGE), foreign_keys=foreign_keys) as large,
    ):
        yield small, large


def excess(sizes: Sequence[DatabasePair], work: Work, *, in_transaction: bool) -> str:
    """Describe the cost of `work` if it exceeds the bound. Otherwise return an empty string."""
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
    assert not {sql: cost for sql, cost in found.items() if bool(cost) != (sql in FETCH_ALL)}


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
