"""Programs on tables of hundreds of rows, most of them with statistics.

Small tables are fetched whole, and have the same query plan everywhere. These programs reach partial fetches and
the table cache, and page through rows that tie.
"""

from collections.abc import Iterator, Sequence
from random import Random
from typing import NamedTuple

from tests.conformance.model.histories import MODES, STEPS
from tests.conformance.model.program import LOCKING_MODES, Mode, Program
from tests.support.generators.schemas import literal
from tests.support.generators.steps import Step

ROWS = 300
STATES = ("new", "paid", "done")
# The key columns, and the rest of the table's definition.
TABLES = [
    ("id", "id INTEGER PRIMARY KEY)"),
    ("id", "id TEXT NOT NULL PRIMARY KEY)"),
    ("region, id", "id INT NOT NULL, PRIMARY KEY (region, id))"),
    ("region, id", "id INT NOT NULL, PRIMARY KEY (region, id)) WITHOUT ROWID"),
]
INDEXES = ("state", "due", "account", "state, n DESC")
CONDITIONS = (
    "state IN ('new', 'paid', 'done')",
    "state = {state}",
    "state = {state} AND due BETWEEN {small} AND 7",
    "account = {small}",
    "due > {small} OR n = 1",
    "true",
)
ORDERS = ("due", "due DESC", "n, due", "state COLLATE NOCASE", "account NULLS LAST")
FIRST = "FROM orders WHERE {where} ORDER BY {order}, {key} LIMIT {limit}"
BY_KEY = (
    "UPDATE orders SET n = n + 1 WHERE {row}",
    "UPDATE orders SET state = {state}, due = {small} WHERE {row}",
    "DELETE FROM orders WHERE {row}",
    "INSERT OR IGNORE INTO orders VALUES ({small}, {state}, {small}, 0, {region}, {id})",
)
STATEMENTS = (
    *BY_KEY,
    f"SELECT * {FIRST}",
    f"SELECT * {FIRST} OFFSET 110",
    "SELECT max(due) FROM orders WHERE {where}",
    "SELECT count(*), sum(n) FROM orders WHERE {where}",
    "SELECT EXISTS (SELECT * FROM orders WHERE {where})",
    "SELECT name, n FROM orders JOIN account ON number = account WHERE {where}",
    f"UPDATE orders SET n = n + 1 WHERE ({{key}}) IN (SELECT {{key}} {FIRST})",
    f"DELETE FROM orders WHERE ({{key}}) IN (SELECT {{key}} {FIRST})",
    "DELETE FROM account WHERE number = {small}",
)
# The query plan decides the order of ties. STAT4, which the oracle has and rqlited lacks, is left out of the setup.
PAGE = "SELECT * FROM orders WHERE state IN ('new', 'paid', 'done') ORDER BY due LIMIT 20 OFFSET {limit}"
ANALYZE = "ANALYZE; DROP TABLE IF EXISTS sqlite_stat4"

# Batches without a unique order, and the writes that change a row's place among its ties.
TIED = "FROM orders WHERE {where} ORDER BY {order} LIMIT 3"
TIED_STATEMENTS = (
    *BY_KEY,
    f"SELECT * {TIED}",
    f"UPDATE orders SET n = n + 1 WHERE ({{key}}) IN (SELECT {{key}} {TIED})",
    f"DELETE FROM orders WHERE ({{key}}) IN (SELECT {{key}} {TIED})",
    "DELETE FROM orders WHERE ({key}) = (SELECT {key} FROM orders WHERE {where})",
    "SELECT * FROM orders WHERE {where} ORDER BY region > 2, rowid DESC LIMIT 4",
    "REPLACE INTO orders VALUES ({small}, {state}, {small}, 0, {region}, {id})",
    "REPLACE INTO orders SELECT * FROM orders WHERE {row}",
    "UPDATE OR IGNORE orders SET id = id + 100 WHERE {row}",
    "SAVEPOINT s",
    "ROLLBACK TO s",
)


class Workload(NamedTuple):
    """The choices from which a program is made."""

    rows: int
    tables: Sequence[tuple[str, str]]
    conditions: Sequence[str]
    statements: Sequence[str]


LARGE = Workload(ROWS, TABLES, CONDITIONS, (*STATEMENTS, PAGE, PAGE))
# A tie-breaker does not follow a multi-index OR.
TIES = Workload(40, TABLES[:3], [sql for sql in CONDITIONS if " OR " not in sql], TIED_STATEMENTS)


def tied_program(seed: int, length: int = STEPS) -> Program:
    """Return a program whose writes choose among rows that tie."""
    return large_program(seed, length, TIES)


def large_program(seed: int, length: int = STEPS, workload: Workload = LARGE) -> Program:
    """Return a program of one or two clients. A lone client must never get a conflict."""
    random = Random(seed)
    key, definition = random.choice(workload.tables)
    rows = [
        (random.randrange(40), random.choice(STATES), random.randrange(10), 0, number % 7, number)
        for number in random.sample(range(workload.rows), workload.rows)
    ]
    setup = (
        "CREATE TABLE account (number INTEGER PRIMARY KEY, name TEXT UNIQUE)",
        "CREATE TABLE orders (account INT REFERENCES account ON DELETE SET NULL, state TEXT, due INT,"
        f" n INT CHECK (n < 9), region INT NOT NULL, {definition}",
        *(
            f"CREATE INDEX i{n} ON orders ({terms})"
            for n, terms in enumerate(INDEXES)
            if random.random() < 0.8
        ),
        f"INSERT INTO account VALUES {', '.join(str((n, f'user{n}')) for n in range(40))}",
        f"INSERT INTO orders VALUES {', '.join(map(str, rows))}",
        *([ANALYZE] if random.random() < 0.8 else []),
    )
    first: list[Mode] = ["serializable", "read committed", *LOCKING_MODES]
    modes = (first[seed % 3], *random.choices(MODES, k=random.randrange(2)))
    clients = [_client(random, key, workload) for _ in modes]
    steps, client = list[Step](), 0
    for _ in range(length):
        if random.random() < 0.1:
            client = random.randrange(len(modes))
        # After a pause, the commit repeats its reads on the server.
        steps.append(next(clients[client])._replace(client=client, pause=random.choice([0, 0.05])))
    return Program(
        setup, tuple(steps), modes, fk=random.random() < 0.7, asyncio=random.random() < 0.1
    )


def _client(random: Random, key: str, workload: Workload) -> Iterator[Step]:
    while True:
        templates = random.choices(workload.statements, k=random.randint(2, 8))
        if random.random() < 0.1:  # a loop that is long enough for the table cache
            templates[1:1] = [random.choice(BY_KEY)] * 30
        yield Step(0, "begin")
        yield from (
            Step(0, "execute", _fill(template, random, key, workload)) for template in templates
        )
        yield Step(0, "commit" if random.random() < 0.9 else "rollback")


def _fill(template: str, random: Random, key: str, workload: Workload) -> str:
    number = random.randrange(workload.rows + 10)
    return template.replace("{where}", random.choice(workload.conditions)).format(
        key=key,
        id=number,
        region=number % 7,
        row=f"id = {number}" if key == "id" else f"region = {number % 7} AND id = {number}",
        order=random.choice(ORDERS),
        limit=random.choice([1, 3, 20]),
        small=random.randrange(10),
        state=literal(random.choice(STATES)),
    )
