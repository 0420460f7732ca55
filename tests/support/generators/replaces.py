"""Generate tables with triggers and foreign keys, and writes that replace their rows."""

from random import Random

_TABLES = [
    "(id INTEGER PRIMARY KEY, a UNIQUE, b)",
    "(id INTEGER PRIMARY KEY, a TEXT UNIQUE NOT NULL DEFAULT 2, b INT UNIQUE)",
    "(id TEXT PRIMARY KEY, a, b, UNIQUE (a, b))",
    "(id PRIMARY KEY, a UNIQUE ON CONFLICT REPLACE, b UNIQUE) WITHOUT ROWID",
    "(id INTEGER PRIMARY KEY ON CONFLICT REPLACE, a UNIQUE ON CONFLICT REPLACE, b CHECK (b != 3))",
    "(id INT UNIQUE, a UNIQUE ON CONFLICT IGNORE, b UNIQUE ON CONFLICT REPLACE)",
    "(id INTEGER PRIMARY KEY, a, b, total AS (a + b) UNIQUE)",
    "(id INTEGER PRIMARY KEY, a UNIQUE, b REFERENCES item (id) ON DELETE CASCADE)",
    "(id INTEGER PRIMARY KEY, a UNIQUE, b REFERENCES item (id) ON DELETE SET NULL)",
    "(id INTEGER PRIMARY KEY, a UNIQUE, b REFERENCES kind ON DELETE RESTRICT)",
    "(id INTEGER PRIMARY KEY, a UNIQUE, b REFERENCES kind ON DELETE CASCADE)",
    "(id INTEGER PRIMARY KEY, a ANY UNIQUE, b ANY) STRICT",
]
_ACTIONS = ["", "ON DELETE CASCADE ON UPDATE CASCADE", "ON DELETE SET NULL", "ON DELETE RESTRICT"]
_LOG = "INSERT INTO log VALUES ('{name} ' || {row}.id || quote({row}.a) || ({row}.id = '1'))"
_STEPS = [
    *[_LOG] * 6,
    "SELECT RAISE(ABORT, 'no') WHERE {row}.b = 2",
    "SELECT RAISE(IGNORE) WHERE {row}.a = 1",
    "INSERT INTO seen VALUES ({row}.a)",
    "DELETE FROM seen WHERE a = {row}.b",
    "INSERT INTO log SELECT count(*) FROM item",
    "INSERT INTO log SELECT count(*) FROM part",
    "DELETE FROM part WHERE item = {row}.id",
    "DELETE FROM kind WHERE id = {row}.b",
    "UPDATE kind SET uses = uses + 1 WHERE id = {row}.b",
    "UPDATE item SET a = 3 WHERE id = {row}.b",
]
_VERBS = [*["REPLACE"] * 5, "INSERT", "INSERT OR IGNORE"]
TABLE_NAMES = ("part", "item", "kind", "seen", "log")


def schema(random: Random) -> str:
    """Return a script that creates the tables and triggers."""
    statements = [
        "CREATE TABLE log (what)",
        "CREATE TABLE seen (a UNIQUE)",
        "CREATE TABLE kind (id INTEGER PRIMARY KEY, uses DEFAULT 0)",
        "INSERT INTO kind (id) VALUES (1), (2), (3), (4)",
        f"CREATE TABLE item {random.choice(_TABLES)}",
        f"CREATE TABLE part (item REFERENCES item (id) {random.choice(_ACTIONS)})",
    ]
    for table, event in ("part", "DELETE"), ("part", "UPDATE"), ("seen", "DELETE"):
        if random.random() < 0.3:
            statements.append(
                f"CREATE TRIGGER {table}_{event} AFTER {event} ON {table}"
                f" BEGIN INSERT INTO log VALUES ('{event} {table}'); END"
            )

    events = ["DELETE", *random.choices(["DELETE", "INSERT", "UPDATE"], k=random.randint(0, 2))]
    for number, event in enumerate(events):
        name = f"trigger_{number}"
        timing = random.choice(["BEFORE", "AFTER", "AFTER"])
        step = random.choice(_STEPS).format(name=name, row="old" if event == "DELETE" else "new")
        statements.append(f"CREATE TRIGGER {name} {timing} {event} ON item BEGIN {step}; END")
    return ";\n".join(statements)


def write(random: Random) -> str:
    """Return a write to the tables of `schema`."""
    keys = ["-1", "1", "2", "3", "4"]
    values = ["1", "2", "3", "4", "'2'", "NULL"]
    rows = [
        f"({random.choice(keys)}, {random.choice(values)}, {random.choice(values)})"
        for _ in range(random.randint(1, 3))
    ]
    insert = f"{random.choice(_VERBS)} INTO item (id, a, b) VALUES {', '.join(rows)}"
    assignment = f"{random.choice(['id', 'a', 'b'])} = {random.randint(1, 4)}"
    return random.choice(
        [
            *[insert] * 4,
            f"{insert} ON CONFLICT (id) DO UPDATE SET b = excluded.b",
            f"REPLACE INTO item (a, b) VALUES ({random.choice(values)}, {random.choice(values)})",
            f"UPDATE OR REPLACE item SET {assignment} WHERE id = {random.choice(keys)}",
            f"UPDATE item SET {assignment} WHERE id = {random.choice(keys)}",
            "INSERT INTO part SELECT id FROM item ORDER BY id, a, b",
        ]
    )
