"""Random schemas: three related tables, with indexes, triggers, views and full-text search."""

from collections.abc import Iterator
from random import Random
from typing import Any, NamedTuple

KEYS = {
    "rowid": "id INTEGER PRIMARY KEY",
    "autoincrement": "id INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT",
    "uuid": "id TEXT NOT NULL PRIMARY KEY",
    "blob": "id BLOB NOT NULL PRIMARY KEY",
    "composite": "region INT NOT NULL, id INT NOT NULL",
}
ACTIONS = ["NO ACTION", "RESTRICT", "CASCADE", "CASCADE", "SET NULL", "SET DEFAULT"]
INDEXES = [
    "UNIQUE INDEX {t}_open ON {t} (name) WHERE state = 'new'",
    "UNIQUE INDEX {t}_lower ON {t} (lower(name))",
    "UNIQUE INDEX {t}_pair ON {t} (name COLLATE NOCASE, n)",
    "INDEX {t}_n ON {t} (n)",
    "INDEX {t}_state ON {t} (state, n DESC)",
]
TRIGGERS = [
    "{t}_abort BEFORE UPDATE ON {t} WHEN new.n = 7 BEGIN SELECT RAISE(ABORT, 'seven'); END",
    "{t}_rollback AFTER UPDATE ON {t} WHEN new.n = 6 BEGIN SELECT RAISE(ROLLBACK, 'six'); END",
    "{t}_ignore BEFORE INSERT ON {t} WHEN new.n = 5 BEGIN SELECT RAISE(IGNORE); END",
    "{t}_quota BEFORE INSERT ON {t} WHEN (SELECT count(*) FROM {t} WHERE state = new.state) > 3 "
    "BEGIN SELECT RAISE(ABORT, 'full'); END",
    "{t}_added AFTER INSERT ON {t} BEGIN "
    "INSERT INTO counter VALUES ('{t}', 1) ON CONFLICT (name) DO UPDATE SET n = n + 1; END",
    "{t}_removed AFTER DELETE ON {t} BEGIN UPDATE counter SET n = n - 1 WHERE name = 'all'; END",
    "{t}_created AFTER INSERT ON {t} BEGIN INSERT INTO audit (what, n) VALUES (new.name, new.n); END",
    "{t}_changed AFTER UPDATE OF n ON {t} BEGIN INSERT INTO audit (what, n) VALUES (old.n, new.n); END",
    "{t}_touch AFTER UPDATE OF name ON {t} BEGIN UPDATE {t} SET state = 'done' WHERE id = new.id; END",
]
SEARCH = [
    "CREATE VIRTUAL TABLE search USING fts5(name)",
    "CREATE TRIGGER indexed AFTER INSERT ON account BEGIN DELETE FROM search WHERE rowid = new.{k}; "
    "INSERT INTO search (rowid, name) VALUES (new.{k}, new.name); END",
    "CREATE TRIGGER unindexed AFTER DELETE ON account BEGIN DELETE FROM search WHERE rowid = old.{k}; END",
    "CREATE TRIGGER reindexed AFTER UPDATE OF name ON account BEGIN "
    "UPDATE search SET name = new.name WHERE rowid = old.{k}; END",
]
COMMON = [
    "CREATE TABLE counter (name TEXT PRIMARY KEY, n INT)",
    "INSERT INTO counter VALUES ('all', 100)",
    "CREATE TABLE audit (id INTEGER PRIMARY KEY, what TEXT, n INT)",
    "CREATE VIEW ranked AS SELECT id FROM account ORDER BY n DESC, id",
]


class Table(NamedTuple):
    """A table with a primary key, optional foreign keys to `parent` and `owner`, and the columns
    `name`, `n`, `state`, `data` and `tag`.
    """

    name: str
    kind: str  # a key of `KEYS`
    parent: Table | None
    has_unique_name: bool
    owner: Table | None = None  # must have a single-column primary key

    @property
    def key(self) -> list[str]:
        return ["region", "id"] if self.kind == "composite" else ["id"]

    @property
    def reference(self) -> list[str]:
        return [f"parent_{column}" for column in self.parent.key] if self.parent else []

    @property
    def has_automatic_key(self) -> bool:
        return self.kind in ("rowid", "autoincrement")

    def key_of(self, number: int) -> list[Any]:
        """Return the primary key values for row `number`."""
        scattered = bytes([number * 157 % 256]) * 16
        keys: dict[str, list[Any]] = {
            "uuid": [scattered.hex()],
            "blob": [scattered],
            "composite": [number % 2, (number + 1) // 2],
        }
        return keys.get(self.kind, [number])

    def join(self, child: str, parent: str) -> str:
        """Return the condition that joins the table to its parent, under these aliases."""
        assert self.parent
        return " AND ".join(f"{child}.parent_{c} = {parent}.{c}" for c in self.parent.key)


class Schema(NamedTuple):
    tables: list[Table]
    statements: list[str]
    has_search: bool


def random_schema(random: Random) -> Schema:
    # Some schemas must be nearly bare, to exercise the driver's fast paths.
    richness = random.choice([0.03, 0.15, 0.3])
    tables: list[Table] = []
    for name in "account", "orders", "item":
        kind = random.choice([*KEYS, "rowid", "autoincrement", "uuid"])
        table = Table(name, kind, random.choice(tables) if tables else None, random.random() < 0.4)
        if name == "item" and random.random() < 0.2:
            table = table._replace(parent=table)
        tables.append(table)
    for place, table in enumerate(tables):
        # A second foreign key makes trees, cycles and diamonds.
        owner = random.choice(tables)
        if owner.kind != "composite" and random.random() < 0.25:
            tables[place] = table._replace(owner=owner)
    statements = [*(_create_table(random, table, richness) for table in tables), *COMMON]
    for table in tables:
        statements += [sql for sql in additions(table) if random.random() < richness * 0.7]
    statements += [
        "CREATE VIEW report AS SELECT c.id, c.n, p.name FROM orders c JOIN account p "
        f"ON {tables[1].join('c', 'p')}",
        "CREATE TRIGGER through INSTEAD OF UPDATE ON report BEGIN "
        "UPDATE orders SET n = new.n WHERE id = old.id; END",
    ]
    if has_search := random.random() < richness * 1.5:
        key = "id" if tables[0].has_automatic_key else "tag"
        statements += [sql.format(k=key) for sql in SEARCH]
    return Schema(tables, statements, has_search)


def additions(table: Table) -> Iterator[str]:
    """Yield the indexes and triggers that a table may have."""
    name = table.name
    yield from (f"CREATE {index.format(t=name)}" for index in INDEXES)
    yield from (f"CREATE TRIGGER {trigger.format(t=name)}" for trigger in TRIGGERS)
    if table.parent:
        parent = table.parent.name
        yield f"CREATE INDEX {name}_parent ON {name} ({', '.join(table.reference)})"
        yield (
            f"CREATE TRIGGER {name}_total AFTER INSERT ON {name} BEGIN "
            f"UPDATE {parent} SET n = n + 1 WHERE {table.join('new', parent)}; END"
        )


def _create_table(random: Random, table: Table, richness: float) -> str:
    def maybe(*clauses: str) -> str:
        return f" {random.choice(clauses)}" if random.random() < richness * 1.5 else ""

    strict = maybe("STRICT")
    text = "TEXT" if strict else random.choice(["TEXT", "varchar(20)"])
    number = random.choice(["INT", "INTEGER", "REAL", *([] if strict else ["bigint", "NUMERIC"])])
    unique = " UNIQUE" + maybe("", "", "ON CONFLICT REPLACE", "ON CONFLICT IGNORE")
    parts = [
        KEYS[table.kind],
        f"name {text}{maybe('COLLATE NOCASE', 'COLLATE RTRIM')}{unique * table.has_unique_name}",
        f"n {number}{maybe('DEFAULT (1 + 1)', 'NOT NULL DEFAULT 0')}{maybe('CHECK (n >= 0)', 'CHECK (n < 8)')}",
        f"state {text}" + maybe("DEFAULT 'new'", "NOT NULL DEFAULT 'new'"),
        f"data TEXT{maybe('CHECK (json_valid(data) OR data IS NULL)')}",
        "tag INT",
    ]
    if storage := maybe("STORED", "VIRTUAL"):
        parts.append(f"twice REAL AS (n * 2){storage}{maybe('', 'UNIQUE')}")
    constraints = []
    for parent, columns in (table.parent, table.reference), (table.owner, ["owner"]):
        if parent is None:
            continue
        declared = {"uuid": "TEXT", "blob": "BLOB"}.get(parent.kind, "INTEGER")
        for column, value in zip(columns, parent.key_of(1), strict=True):
            parts.append(f"{column} {declared}{maybe(f'DEFAULT {literal(value)}')}")
        constraints.append(
            f"FOREIGN KEY ({', '.join(columns)}) REFERENCES {parent.name} ({', '.join(parent.key)})"
            + random.choice(["", *(f" ON DELETE {action}" for action in ACTIONS)])
            + maybe(*(f"ON UPDATE {action}" for action in ACTIONS))
            + random.choice(["", "", " DEFERRABLE INITIALLY DEFERRED"])
        )
    parts += constraints
    if table.kind == "composite":
        parts.append("PRIMARY KEY (region, id)")
    options = [strict, "" if table.has_automatic_key else maybe("WITHOUT ROWID")]
    return f"CREATE TABLE {table.name} ({', '.join(parts)}){','.join(filter(None, options))}"


def literal(value: Any) -> str:
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    if isinstance(value, str):
        return "'" + value.replace("'", "''") + "'"
    return "NULL" if value is None else repr(value)
