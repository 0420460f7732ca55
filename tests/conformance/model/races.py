"""Random programs in which another writer aims at the rows that each transaction has used.

Independent clients rarely change just what a transaction has read, and most conflicts have several
causes, which hide a missing check. Here, each short transaction meets a single write.
"""

from collections.abc import Iterator
from random import Random

from tests.conformance.model.program import LOCKING_MODES, Mode, Program
from tests.support.generators.schemas import Schema, random_schema
from tests.support.generators.statements import GRAMMAR, VALUES, Statements
from tests.support.generators.steps import Rival, Step

# No step reads this table, and only `source` is compared, so the oracle needs no random numbers.
NOISE = "CREATE TABLE noise (source TEXT, value DEFAULT CURRENT_TIMESTAMP)"
NOISY_WRITES = [
    "INSERT INTO noise VALUES ('{t}', random())",
    "INSERT INTO noise VALUES ('{t}', hex(randomblob(4)))",
    "INSERT INTO noise (source) VALUES ('{t}')",
    "INSERT INTO noise SELECT '{t}', random() FROM (SELECT 1 FROM ranked LIMIT 1)",
]
GENERATED_COLUMN = "ALTER TABLE {t} ADD COLUMN room INT AS (data ->> 'a')"
ADDITIONS = {
    "INDEX {t}_room ON {t} (room)": 0.7,
    "UNIQUE INDEX {t}_booked ON {t} (room, name) WHERE state = 'paid'": 0.15,
    "INDEX {t}_waiting ON {t} (n) WHERE state = 'new'": 0.4,
    "INDEX {t}_named ON {t} (name) WHERE n > 1": 0.3,
    "TRIGGER {t}_frozen BEFORE UPDATE ON {t} WHEN old.state = 'done' "
    "BEGIN SELECT RAISE(IGNORE); END": 0.15,
    "TRIGGER {t}_kept BEFORE DELETE ON {t} WHEN old.n > 2 BEGIN SELECT RAISE(IGNORE); END": 0.15,
    "TRIGGER {t}_once BEFORE INSERT ON {t} "
    "BEGIN SELECT RAISE(IGNORE) FROM {t} WHERE name = new.name; END": 0.15,
}
# Each condition, with the assignments that move a row into or out of it.
CONDITIONS = {
    "room = {room}": ["data = json_object('a', {room})", "data = $data"],
    "state = 'new' AND n = {n}": ["state = 'new', n = {n}", "state = $state"],
    "name = {name} AND n > 1": ["name = {name}, n = 2", "n = $n"],
    "name = {name}": ["name = {name}"],
    "n = {n}": ["n = {n}"],
}


class RaceStatements(Statements):
    """Adds values whose type differs from their column's, and writes that read other rows."""

    values = VALUES | {
        "name": [*VALUES["name"], 1, 1.0, "1.0", b"a"],
        "n": [*VALUES["n"], "1", "2.0", " 3", "1e0", 2.0, "many", b"2"],
        "room": [1, 2, 3, "2", 3.0],
    }
    grammar = GRAMMAR | {
        # LIKE matches a blob on rqlited and on a replica, but not in the oracle's build of SQLite.
        "rare_where": {
            condition.replace("name LIKE", "CAST(name AS TEXT) LIKE"): weight
            for condition, weight in GRAMMAR["rare_where"].items()
        },
        "source": {"<t>": 2, "account": 1, "orders": 1, "counter": 1, "report": 1},
        "dependent_write": {
            "UPDATE <t> SET n = (SELECT count(*) FROM <source>) % 5 WHERE <by_key>": 2,
            "UPDATE <t> SET <set> WHERE <by_key> AND EXISTS (SELECT 1 FROM <source>)": 2,
            "UPDATE <t> SET state = $state WHERE n IN (SELECT max(n) FROM <source>)": 1,
            "UPDATE report SET n = $n WHERE name = $name": 0.5,
        },
        "selected": {"<columns>": 2, "count(*), sum(n)": 1},
    }


def race_program(seed: int, length: int, *, tracks: bool) -> Program:
    """Return a program of one client and another writer.

    With `tracks`, the writer is a rival that uses the driver during the commit. Otherwise, it
    bypasses the driver and writes to untracked tables before the commit.
    """
    random = Random(seed)
    schema = random_schema(random)
    statements = RaceStatements(random, schema)
    setup = [*schema.statements, *_additions(random, schema, noise=0.3 if tracks else 0.8)]
    setup += statements.first_rows(8)

    steps: list[Step] = []
    while len(steps) < length:
        steps += _race(statements, has_rival=tracks)

    # READ COMMITTED validates few reads, and the lock of a `sqlite3` transaction stops a rival.
    modes: list[Mode] = ["serializable", "autocommit"]
    if not tracks:
        modes += LOCKING_MODES
    return Program(
        tuple(setup),
        tuple(steps),
        (random.choice(modes),),
        fk=random.random() < 0.6,
        asyncio=random.random() < 0.1,
        blocks=random.random() < 0.4,
        copies=random.random() < 0.2,
        tracks=tracks,
    )


def _additions(random: Random, schema: Schema, noise: float) -> Iterator[str]:
    """Yield more DDL. `noise` is the share of tables whose triggers store unpredictable values."""
    yield NOISE
    for table in schema.tables:
        name = table.name
        yield GENERATED_COLUMN.format(t=name)
        for definition, share in ADDITIONS.items():
            if random.random() < share:
                yield f"CREATE {definition.format(t=name)}"

        if random.random() < noise:
            for event in "insert", "update", "delete":
                write = random.choice(NOISY_WRITES).format(t=name)
                yield f"CREATE TRIGGER {name}_{event} AFTER {event} ON {name} BEGIN {write}; END"


def _race(statements: Statements, *, has_rival: bool) -> list[Step]:
    """Return one transaction, and a concurrent write that is likely to change its results."""
    random = statements.random
    statements.turn_to_any_table()
    steps = []
    if random.random() < 0.8:
        steps.append(Step(0, "begin"))
    if random.random() < (0.4 if has_rival else 0.8):
        steps.append(_write(statements))

    # Triggers and cascades carry a write's effects to other tables.
    if random.random() < 0.2:
        statements.turn_to_any_table()
    own, other = _colliding_statements(statements)
    steps.append(statements.step(own))
    other_sql = statements.step(other, "literal").sql
    if not has_rival:
        steps.append(Step(0, "shell", other_sql))

    if random.random() < 0.25:
        steps.append(random.choice([_write(statements), statements.step("<read>")]))
    if random.random() < 0.8:
        # The counter reveals a commit that is applied twice, or in spite of a stale read.
        steps.append(statements.step("UPDATE counter SET n = n + 1 WHERE name = 'all'"))

    commit = Step(0, "commit", pause=random.choice([0, 0.05]))
    if has_rival:
        # After a pause, the first request rechecks the reads, and the second applies the writes.
        request = random.choice([2, 2, 2, 3] if commit.pause else [1, 1, 2])
        commit = commit._replace(rival=Rival(request, other_sql))
        if request > 1 and random.random() < 0.4:
            commit = commit._replace(lost_response=request - 1)
    return [*steps, commit]


def _write(statements: Statements) -> Step:
    rule = statements.random.choice(["<dependent_write>", "<dependent_write>", "<write>", None])
    return statements.step(rule) if rule else statements.insert()


def _colliding_statements(statements: Statements) -> tuple[str, str]:
    """Return the rules for a transaction's statement and for a write to the same rows."""
    random = statements.random
    expand = statements.expand
    kind = random.choices(["row", "table", "phantom", "insert"], [3, 2, 4, 2])[0]
    if kind == "insert":
        row = f"INTO <t> (<key>, name, n) VALUES ({expand('<new_key>')}, {expand('$name')}, $n)"
        own = random.choice(["<verb> {}", "INSERT {}<upsert>", "INSERT {} ON CONFLICT DO NOTHING"])
        return own.format(row), f"INSERT {row}"

    key = expand("<by_key>")
    if kind == "phantom":
        values = {"room": expand("$room"), "n": expand("$n"), "name": expand("$name")}
        condition = random.choice(list(CONDITIONS))
        assignment = random.choice(CONDITIONS[condition]).format_map(values)
        condition = condition.format_map(values)
    else:
        condition = key if kind == "row" else "true"
        assignment = random.choice(["n = $n", "n = $n", "<set>"])

    own = f"SELECT <selected> FROM <t> WHERE {condition}"
    if kind != "table" and random.random() < 0.25:
        own = f"UPDATE <t> SET <set> WHERE {condition}<returning>"
    if random.random() < 0.05:
        return own, f"DELETE FROM <t> WHERE {key}"
    return own, f"UPDATE <t> SET {assignment} WHERE {key}"
