"""Programs that resemble imports and nightly jobs, beside a second writer. They run with lowered limits.

Each transaction of a job has one theme, because a statement that needs a dry run or fetches the whole table
would keep later statements from fetching only a part of it.
"""

from collections.abc import Iterator
from itertools import count
from random import Random

from tests.conformance.model.histories import STEPS
from tests.conformance.model.program import LOCKING_MODES, Mode, Program
from tests.support.generators.schemas import random_schema
from tests.support.generators.statements import Statements
from tests.support.generators.steps import Call, NewKeys, Rival, Step

ROWS = 10
MODES: tuple[Mode, ...] = ("serializable", "serializable", "read committed", *LOCKING_MODES)
KEYS = ("INT PRIMARY KEY", "INTEGER PRIMARY KEY", *["INTEGER PRIMARY KEY AUTOINCREMENT"] * 2)
TYPES = ("", "INT", "TEXT", "REAL", "NUMERIC", "TEXT COLLATE NOCASE", "COLLATE NOCASE")
REFERENCES = (
    "",
    "REFERENCES item",
    "REFERENCES item DEFERRABLE INITIALLY DEFERRED",
    "REFERENCES item ON DELETE SET NULL",
)
# A list is sent as JSON, which must not change how these values compare.
VALUES = (
    *("1", "2", "3", "9007199254740992", "9007199254740993", "9223372036854775807"),
    *("'1'", "'02'", "'a'", "'A'", "'a '", "''", "'é''\"'", "'[1]'"),
    *("x'61'", "x''", "NULL"),
)
# json_each also has columns named id, key, value and parent.
CONDITIONS = (
    "value IN ({values})",
    "value IN ({values}) AND key = 1",
    "key IN (1, 2) AND value IN ({values})",
    "id IN ({ids})",
    "key IN (2, 3, 4)",
    "parent IN (1, 2, 3)",
    "(key, value) IN (VALUES (1, {value}), ({small}, 'a'))",
)
ORDERS = ("id", "id DESC", "n, id", "value, id", "key DESC, id")

REFILL = "INSERT OR IGNORE INTO item SELECT id, value, id % 3, 0, NULL, NULL FROM feed ORDER BY id"
NEW_KEY = "INSERT INTO item (n, tag) VALUES (0, {tag})"
INSERT = "INSERT INTO item VALUES ({id}, {value}, {small}, 0, NULL, NULL)"
SAVEPOINTS = ("SAVEPOINT a", "ROLLBACK TO a")
ROW_WRITES = (
    INSERT,
    "INSERT INTO item VALUES ({id}, {value}, {small}, 0, {small}, NULL)"
    " ON CONFLICT (id) DO UPDATE SET n = n + 1",
    "UPDATE item SET value = {value}, key = {small} WHERE id = {id}",
    "DELETE FROM item WHERE id = {id}",
    "REPLACE INTO note VALUES ({small}, {id}, {value})",
)
WRITES = (
    *ROW_WRITES,
    "UPDATE item SET n = n + 1 WHERE {where}",
    "UPDATE item SET value = {value} WHERE {where}",
    "DELETE FROM item WHERE {where}",
    "DELETE FROM note",
)
LISTS = (
    *WRITES,
    *["SELECT * FROM item WHERE {where}"] * 4,
    "SELECT id FROM item WHERE {where} ORDER BY id LIMIT 2",
    "SELECT note.id, item.id, n FROM note JOIN item ON item.value = note.value",
    "SELECT item.id, feed.id FROM item JOIN feed ON feed.value = item.value WHERE key IN (0, 1)",
    "SELECT count(*) FROM item WHERE id IN (SELECT item FROM note WHERE id > 0)",
)
RELOADS = (
    *["DELETE FROM item", NEW_KEY, INSERT, "SELECT * FROM item"] * 2,
    "DELETE FROM item RETURNING id",
    "UPDATE item SET n = n + 1",
    "CREATE UNIQUE INDEX IF NOT EXISTS item_tag ON item (tag)",
    REFILL,
)
PAGE = "FROM item WHERE id > {small} ORDER BY {order} LIMIT {limit}"
PAGES = (
    *ROW_WRITES,
    *[f"SELECT * {PAGE}"] * 5,
    f"SELECT * {PAGE} OFFSET 1",
    f"UPDATE item SET n = n + 1 WHERE id IN (SELECT id {PAGE})",
    f"DELETE FROM item WHERE id IN (SELECT id {PAGE})",
)
# SQLAlchemy's joinedload() produces such subqueries.
LEADING = "SELECT * FROM (SELECT id AS a, value AS b"
JOINS = (
    *ROW_WRITES,
    f"{LEADING} {PAGE}) AS page {{join}} note ON note.item = page.a",
    f"{LEADING} {PAGE} OFFSET 1) AS page {{join}} item ON item.key = page.a",
    f"{LEADING} {PAGE}) AS page {{join}} feed ON page.b = feed.value",
    f"{LEADING} FROM item WHERE id = {{id}}) AS one {{join}} note ON note.item = one.a",
    f"{LEADING} FROM item WHERE id = {{id}}) AS one {{join}} note ON note.value = one.b",
)
THEMES = (LISTS, RELOADS, PAGES, JOINS, (*LISTS, *RELOADS, *PAGES, *JOINS))


def batch_program(seed: int, length: int) -> Program:
    """Return a program in which one client imports, and another writes to the same tables.

    The limits are so low that three rows are a large batch.
    """
    random = Random(seed)
    schema = random_schema(random)
    statements = Statements(random, schema)
    setup = [*schema.statements, *statements.first_rows(5)]

    steps: list[Step] = []
    numbers = count(20)
    while len(steps) < length:
        steps += _import(statements, numbers)

    modes: list[Mode] = ["serializable", "serializable", "read committed", *LOCKING_MODES]
    return Program(
        tuple(setup),
        tuple(steps),
        (random.choice(modes), "autocommit"),
        fk=random.random() < 0.7,
        asyncio=random.random() < 0.1,
        large_batch=random.choice([1, 2, 2, 2, 10]),
    )


def _import(statements: Statements, numbers: Iterator[int]) -> Iterator[Step]:
    random = statements.random
    statements.turn_to_any_table()
    if random.random() < 0.5:
        yield Step(0, "begin")

    # Only consecutive batches with the same SQL are left out of a dry run.
    kind = random.choice(["append", "append", "upsert", "overwrite", "any"])
    for _ in range(random.randint(2, 7)):
        if kind == "append":
            chosen = [next(numbers) for _ in range(3)]
            if random.random() < 0.15:
                chosen[-1] -= 4  # a key of the previous chunk
            yield statements.append(chosen)
        elif kind == "upsert":
            chosen = [random.randint(1, 8), next(numbers), next(numbers)]
            yield statements.append(chosen, " ON CONFLICT (<unique>) DO UPDATE SET n = n - 1")
        elif kind == "overwrite":
            yield statements.many_by_key("UPDATE <t> SET n = $n")
        else:
            yield statements.many()

        chance = random.random()
        if chance < 0.15:
            yield statements.step("<change>")._replace(client=1)
        elif chance < 0.25:
            yield statements.step(random.choice(["<read>", "<write>", "<state>"]))
        elif chance < 0.35:
            statements.turn_to_any_table()
        elif chance < 0.4:  # take a key that may have just been imported
            yield statements.append([next(numbers) - 1])._replace(client=1)

    yield Step(0, "commit", pause=random.choice([0, 0.05]))


def job_program(seed: int, length: int = STEPS) -> Program:
    """Return a program that looks up lists, reloads a table, reads pages and joins them."""
    random = Random(seed)
    key = random.choice(KEYS)
    setup = tuple(_setup(random, key))
    other_call: Call = "shell" if random.random() < 0.3 else "execute"

    tags = count(100)
    steps: list[Step] = []
    while len(steps) < length:
        steps += [Step(1, "execute", REFILL), Step(0, "begin")]

        theme = (*random.choice(THEMES), *SAVEPOINTS)
        for template in random.choices(theme, k=random.randint(3, 10)):
            if template != NEW_KEY:
                asks_rowid = template == INSERT and random.random() < 0.5
                steps.append(Step(0, "execute", _fill(template, random), asks_rowid=asks_rowid))
            elif key.startswith("INTEGER"):
                steps.append(_insert_with_new_key(next(tags)))

            if random.random() < 0.1:
                steps.append(Step(1, other_call, _fill(random.choice(WRITES), random)))

        rival = None
        if random.random() < 0.2:
            rival = Rival(1, _fill(random.choice(WRITES), random))
        # After a pause, the commit repeats its reads on the server.
        steps.append(Step(0, "commit", pause=random.choice([0, 0, 0.05]), rival=rival))

    return Program(
        setup,
        tuple(steps),
        (random.choice(MODES), "autocommit"),
        fk=random.random() < 0.7,
        asyncio=random.random() < 0.2,
        low_limits=True,
    )


def _setup(random: Random, key: str) -> Iterator[str]:
    value = f"value {random.choice(TYPES)}"
    parent = f"parent INTEGER {random.choice(REFERENCES)}"
    item = f"item INTEGER {random.choice(REFERENCES)}"
    yield f"CREATE TABLE item (id {key}, {value}, key INT, n INT, {parent}, tag INT)"
    yield f"CREATE TABLE note (id INTEGER PRIMARY KEY, {item}, {value})"
    yield f"CREATE TABLE feed (id INTEGER PRIMARY KEY, value {random.choice(TYPES)})"

    for column in "key", "value":
        if random.random() < 0.3:
            yield f"CREATE INDEX item_{column} ON item ({column})"

    for number in range(1, ROWS + 1):
        yield f"INSERT INTO feed VALUES ({number}, {random.choice(VALUES)})"
    yield REFILL

    # Notes can keep a program from emptying the table that they reference.
    if random.random() < 0.5:
        yield "INSERT INTO note SELECT id, id, value FROM item WHERE id < 5"


def _insert_with_new_key(tag: int) -> Step:
    keys = NewKeys("item", (tag,), f"INSERT INTO item (id, n, tag) VALUES (new_key(0), 0, {tag})")
    return Step(0, "execute", NEW_KEY.format(tag=tag), keys=keys)


def _fill(template: str, random: Random) -> str:
    return template.replace("{where}", random.choice(CONDITIONS)).format(
        id=random.randint(1, ROWS + 4),
        ids=", ".join(map(str, random.sample(range(2 * ROWS), 6))),
        value=random.choice(VALUES),
        values=", ".join(random.sample(VALUES, random.randint(2, 7))),
        small=random.randrange(5),
        order=random.choice(ORDERS),
        limit=random.randint(1, 2),
        join=random.choice(["JOIN", "LEFT JOIN"]),
    )
