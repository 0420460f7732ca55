"""Program generators: long random programs, and an exhaustive set of small programs."""

from collections.abc import Callable, Iterator
from itertools import product
from random import Random

from tests.conformance.model.program import LOCKING_MODES, Mode, Program
from tests.conformance.model.races import race_program
from tests.support.generators.schemas import COMMON, SEARCH, random_schema
from tests.support.generators.statements import Statements
from tests.support.generators.steps import Call, Step

STEPS = 150
RESENT_CALLS = ("execute", "executemany", "executescript", "pipeline", "commit")
MODES: list[Mode] = ["serializable", "serializable", "autocommit", "autocommit", "read committed"]


def random_program(seed: int, length: int = STEPS) -> Program:
    """Return a general program for an even seed, and a program of races for an odd seed."""
    if seed % 2:
        tracks = seed % 4 == 3
        program = race_program(seed, length, tracks=tracks)
    else:
        program = _general_program(seed // 2, length)
    return _with_lost_responses(program, seed)


def _with_lost_responses(program: Program, seed: int) -> Program:
    """Lose some responses, except where the driver would not resend a write."""
    if not program.exactly_once:
        return program

    random = Random(seed)
    steps = list(program.steps)
    for place, step in enumerate(steps):
        if step.call in RESENT_CALLS and random.random() < 0.05:
            steps[place] = step._replace(lost_response=random.choice([1, 1, 1, 2, 2, 3]))
    return program._replace(steps=tuple(steps))


def _general_program(seed: int, length: int) -> Program:
    random = Random(seed)
    schema = random_schema(random)
    statements = Statements(random, schema)
    setup = [*schema.statements, *statements.first_rows(5)]
    # One thread runs all clients, so only one of them may take locks.
    first: list[Mode] = [*MODES, *LOCKING_MODES]
    modes = (random.choice(first), *random.choices(MODES, k=random.choice([0, 1, 1, 2])))
    # At READ COMMITTED nothing validates the rows that went into a TEMP table.
    has_private = random.random() < 0.35
    clients = [_client(statements, has_private and mode != "read committed") for mode in modes]
    shell, restore = random.choice([0, 0, 0, 0.08]), random.choice([0, 0, 0, 0, 0.03])
    steps: list[Step] = []
    client = 0
    while len(steps) < length:
        if random.random() < 0.25:
            client = random.randrange(len(modes))
        steps.append(next(clients[client])._replace(client=client))
        if random.random() < shell:
            insert = statements.insert("literal", automatic=False, returning=False)
            others = [
                statements.step(rule, "literal") for rule in ("<change>", "<change>", "<ddl>")
            ]
            steps.append(random.choice([insert, *others])._replace(call="shell"))
        if random.random() < restore:
            steps.append(Step(client, "backup" if random.random() < 0.4 else "restore"))
    fk, asyncio, exactly_once, blocks = (random.random() < share for share in (0.7, 0.1, 0.85, 0.4))
    # A long transaction rechecks its reads at commit. A short transaction checks only versions.
    pauses = random.choice([[0.0], [0.0, 0.003], [0.0] * 6 + [0.009, 0.05], [0.05]])
    steps = [step._replace(pause=random.choice(pauses)) for step in steps]
    if shell:
        steps = list(_with_late_columns(statements, steps))
    program = Program(tuple(setup), tuple(steps), modes, fk, asyncio, exactly_once, blocks)
    return program._replace(copies=random.random() < 0.3)


def _with_late_columns(statements: Statements, steps: list[Step]) -> Iterator[Step]:
    """Add a column without the driver just before some commits.

    Any request between the DDL and the commit would reveal the change early.
    """
    for number, step in enumerate(steps):
        if step.call == "commit" and statements.random.random() < 0.2:
            statements.turn_to_any_table()
            yield statements.step("SELECT * FROM <t> WHERE <by_key>")._replace(client=step.client)
            yield statements.step(f"ALTER TABLE <t> ADD COLUMN late{number}")._replace(call="shell")
        yield step


def with_replica(program: Program, seed: int) -> Program:
    """Return a variant of `program` whose clients read a replica that sometimes lags."""
    random, steps = Random(seed), list[Step]()
    for step in program.steps:
        if random.random() < 0.1:
            steps.append(Step(0, "lag" if random.random() < 0.25 else "follow"))
        locks = step.call == "begin" and step.client == 0 and random.random() < 0.2
        steps.append(step._replace(sql="immediate") if locks else step)
    return program._replace(steps=tuple(steps), replica=True, tracks=True)


def _client(statements: Statements, has_private: bool) -> Iterator[Step]:
    random = statements.random
    if has_private:
        yield statements.step("<private_ddl>")
        yield Step(0, "commit")
    while True:
        if random.random() < 0.15:
            yield _script(statements, "pipeline" if random.random() < 0.5 else "executescript")
        if random.random() < 0.01:
            yield statements.step("<change>")._replace(call="queue")
        if random.random() < 0.8:
            yield Step(0, "begin")
        for _ in range(random.choice([1, 2, 2, 3, 4, 6, 12])):
            yield from _action(statements, has_private)
        yield Step(0, "commit" if random.random() < 0.9 else "rollback")


def _action(statements: Statements, has_private: bool) -> list[Step]:
    if statements.random.random() < 0.5:
        statements.turn_to_any_table()
    step = statements.step
    actions: dict[Callable[[], list[Step]], int] = {
        lambda: [step("<read>")]: 30,
        lambda: [step("<write>")]: 22,
        lambda: [statements.insert()]: 18,
        lambda: [statements.insert(), step("<state>")]: 2,
        lambda: [statements.insert(), step("<store_state>")]: 2,
        lambda: _same_row(statements): 10,
        lambda: [statements.many()]: 4,
        lambda: _savepoint(statements, has_private): 4 + 4 * has_private,
        lambda: [statements.private()]: 50 * has_private,
        lambda: [step("<ddl>")]: 1,
        lambda: [step("<mistake>")]: 1,
    }
    return statements.random.choices(list(actions), list(actions.values()))[0]()


def _same_row(statements: Statements) -> list[Step]:
    key = statements.expand("<by_key>")
    read = statements.step(f"SELECT <columns> FROM <t> WHERE {key}")
    if statements.random.random() < 0.6:
        return [read, statements.step(f"UPDATE <t> SET <set> WHERE {key}")]
    write = statements.step(f"UPDATE <t> SET n = n + 1 WHERE {key}", "literal")
    return [write, read._replace(rereads=write.sql)]


def _savepoint(statements: Statements, has_private: bool) -> list[Step]:
    ends = statements.random.choice(
        [["RELEASE s"], ["ROLLBACK TO s", "RELEASE s"], ["ROLLBACK TO s"]]
    )
    inner = _action(statements, has_private) + _action(statements, has_private)
    return [statements.step("SAVEPOINT s"), *inner, *map(statements.step, ends)]


def _script(statements: Statements, call: Call) -> Step:
    first = statements.insert("literal", returning=False)
    # Rows with automatic keys must still be there at the end, when the checker asks for their keys.
    rules = ["<store_state>", "UPDATE <t> SET data = $data WHERE <where>"]
    rules += [] if first.keys else ["<change>"] * 3
    chosen = statements.random.choices(rules, k=2)
    rest = "".join(f"; {statements.step(rule, 'literal').sql}" for rule in chosen)
    keys = first.keys and first.keys._replace(sql=first.keys.sql + rest)
    return Step(0, call, first.sql + rest, (), keys)


# (definition of `account`, foreign key clause of `orders`, *additional DDL)
SMALL_SCHEMAS = [
    ("(id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE, n INT)", "DEFERRABLE INITIALLY DEFERRED"),
    ("(id TEXT PRIMARY KEY, name TEXT COLLATE NOCASE UNIQUE, n INT)", "ON DELETE CASCADE ON UPDATE CASCADE"),
    ("(id INTEGER PRIMARY KEY, name TEXT, n INT CHECK (n < 9))", "ON DELETE SET NULL",
     "CREATE UNIQUE INDEX i ON account (name) WHERE n < 3"),
    ("(id INT PRIMARY KEY, name TEXT, n INT) STRICT, WITHOUT ROWID", "",
     "CREATE UNIQUE INDEX i ON account (lower(name))"),
    ("(id INT UNIQUE, name TEXT, n INT, PRIMARY KEY (name, n))", "ON DELETE RESTRICT"),
    ("(id INTEGER PRIMARY KEY, name TEXT, n INT)", "", *(sql.format(k="id") for sql in SEARCH)),
]  # fmt: skip
SMALL_READS = [
    "SELECT * FROM account WHERE id = 1",
    "SELECT n FROM account WHERE id = 3",
    "SELECT id FROM account WHERE name = 'c' AND n = 1",
    "SELECT count(*) FROM account WHERE n = 5",
    "SELECT o.id, n FROM orders o JOIN account a ON a.id = parent_id WHERE name = 'b'",
    "SELECT * FROM ranked",
]
SMALL_WRITES = [
    "INSERT INTO account VALUES (3, 'c', 1)",
    "REPLACE INTO account VALUES (3, 'b', 2)",
    "INSERT INTO account VALUES (3, 'a', 1) ON CONFLICT DO UPDATE SET n = n + 4",
    "UPDATE account SET n = n + 4 WHERE id = 1",
    "UPDATE account SET name = 'C' WHERE id = 1 AND n = 1 RETURNING n",
    "UPDATE account SET id = 3 WHERE id = 2",
    "DELETE FROM account WHERE id = 1",
    "DELETE FROM account WHERE name = 'b'",
    "INSERT INTO orders VALUES (2, 2)",
    "DELETE FROM orders WHERE parent_id = 1",
]


def _small_setup(account: str, action: str, *more: str) -> tuple[str, ...]:
    """Return the statements that create and fill one of SMALL_SCHEMAS."""
    return (
        f"CREATE TABLE account {account}",
        f"CREATE TABLE orders (id INTEGER PRIMARY KEY, parent_id INT REFERENCES account (id) {action})",
        *COMMON,
        *more,
        "INSERT INTO account VALUES (1, 'a', 1), (2, 'b', 2)",
        "INSERT INTO orders VALUES (1, 1)",
    )


def small_programs() -> Iterator[Program]:
    """Yield every two-statement transaction, with every concurrent write after either statement."""
    alphabet = SMALL_READS + SMALL_WRITES
    firsts = [[sql] for sql in alphabet]
    firsts += [["SAVEPOINT s", sql, "ROLLBACK TO s"] for sql in SMALL_WRITES]
    for schema in SMALL_SCHEMAS:
        setup = _small_setup(*schema)
        for first, second, other, place in product(firsts, alphabet, SMALL_WRITES, (-2, -1)):
            # The last write makes the commit depend on what was only read.
            own = [*first, second, "INSERT INTO counter VALUES ('done', 1)"]
            steps = [Step(0, "execute", sql) for sql in own]
            steps.insert(place, Step(1, "execute", other))
            yield Program(setup, (Step(0, "begin"), *steps, Step(0, "commit")), ("autocommit",) * 2)


FLAGS = ("CREATE TABLE flag (id INTEGER PRIMARY KEY, n)", "INSERT INTO flag VALUES (1, 0), (2, 0)")
LATER_READS = [
    *SMALL_READS,
    "SELECT * FROM orders WHERE parent_id = 1",
    "SELECT * FROM orders WHERE id = 1",
    "SELECT * FROM orders o JOIN account a ON a.id = parent_id WHERE o.id = 1",
    "SELECT n FROM orders JOIN account USING (id) WHERE id = 1",
    "WITH own AS (SELECT n FROM account WHERE id = 1) SELECT * FROM own",
    "SELECT * FROM account WHERE id IN (2, 3)",
    "SELECT * FROM counter",
    "SELECT n FROM flag WHERE id = 2",
]
# These bring back the rows that SMALL_WRITES remove, or make rows stop matching a search.
FURTHER_WRITES = [
    "INSERT OR IGNORE INTO account VALUES (1, 'a', 1), (2, 'b', 2)",
    "REPLACE INTO orders VALUES (1, 1)",
    "UPDATE orders SET parent_id = NULL WHERE id = 1",
    "DELETE FROM account WHERE id = 3",
    "UPDATE flag SET n = n + 1 WHERE id = 2",
]


def reader_program(seed: int, length: int = STEPS) -> Program:
    """Return transactions that go on reading after another client has changed one of their results."""
    random = Random(seed)
    writes = SMALL_WRITES + FURTHER_WRITES * 2
    steps: list[Step] = []

    def run(sql: str, client: int = 0) -> None:
        steps.append(Step(client, "execute", sql))

    while len(steps) < length:
        steps.append(Step(0, "begin"))
        if random.random() < 0.3:
            run(random.choice(LATER_READS))
        run("SELECT n FROM flag WHERE id = 1")
        run("UPDATE flag SET n = n + 1 WHERE id = 1", client=1)

        for _ in range(random.randint(1, 4)):
            if random.random() < 0.6:
                run(random.choice(writes), client=1)
            if random.random() < 0.1:
                run("SAVEPOINT s")
            run(random.choice(LATER_READS))

        if random.random() < 0.3:
            run("SAVEPOINT t")
            run(random.choice(writes))
            if random.random() < 0.4:
                run("ROLLBACK TO t")
        steps += [Step(0, "commit"), Step(0, "rollback")]

    setup = (*_small_setup(*SMALL_SCHEMAS[seed % len(SMALL_SCHEMAS)]), *FLAGS)
    if random.random() < 0.5:
        setup += ("CREATE INDEX by_parent ON orders (parent_id)",)
    return Program(setup, tuple(steps), ("autocommit",) * 2, asyncio=random.random() < 0.1)
