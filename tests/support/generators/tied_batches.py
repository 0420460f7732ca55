"""Batch jobs that read a query's first rows and then write by the same query, on rows that tie."""

from random import Random
from typing import NamedTuple

ROWS = 120
# The key columns, and the end of the table's definition.
KEYS = {
    "integer": ("job.id", "id INTEGER PRIMARY KEY)"),
    "uuid": ("job.id", "id char(32) NOT NULL PRIMARY KEY)"),
    "composite": ("job.part, job.id", "id TEXT NOT NULL, PRIMARY KEY (part, id))"),
    "clustered": (
        "job.part, job.id",
        "id TEXT NOT NULL, PRIMARY KEY (part, id DESC)) WITHOUT ROWID",
    ),
}
INDEXES = (
    "(state)",
    "(due)",
    "(rank)",
    "(state, due)",
    "(state, rank DESC)",
    "(state, rank, due)",
    "(owner_id, due)",
    "(rank DESC, due)",
    "(name COLLATE NOCASE)",
    "(state, lower(name))",
    "(due) WHERE state = 'new'",
    "(rank, due) WHERE NOT sent",
    "(due DESC) WHERE sent = 0",
)
FILTERS: list[tuple[str, tuple[int | str, ...]]] = [
    ("true", ()),
    ("NOT sent", ()),
    ("sent = ?", (0,)),
    ("state = ?", ("new",)),
    ("state = ?", ("old",)),
    ("state = ? AND due <= ?", ("new", 4)),
    ("state IN (?, ?)", ("old", "new")),
    ("due BETWEEN ? AND ?", (1, 4)),
    ("due < (SELECT max(due) FROM job)", ()),
    ("owner_id = ? AND state = ?", (2, "new")),
    ("owner_id IN (SELECT id FROM owner WHERE plan = ?)", (1,)),
    ("(state = ? OR due = ?)", ("old", 2)),
    ("name LIKE ?", ("a%",)),
]
ORDERS = ("", "", "rank", "rank DESC", "due", "due DESC", "rank DESC, due", "state")


class Batch(NamedTuple):
    """A query, and a write that repeats it."""

    read: str
    write: str
    values: tuple[int | str, ...]  # the parameters of either


def tied_schema(random: Random, key: str) -> str:
    """Return a script that creates the tables `job`, `owner` and `copy`, without statistics."""
    jobs = []
    for identifier in random.sample(range(1 << 20), ROWS):
        state = random.choice(["new", "new", "old", "bad"])
        name = random.choice("aAb") + random.choice("xyz")
        numbers = [random.randrange(stop) for stop in (2, 3, 6, 6, 2)]
        jobs.append(str((state, name, *numbers, 0, identifier)))

    owners = [str((number, number % 2, random.randrange(3), 0)) for number in range(6)]
    indexes = [*random.sample(INDEXES, random.randrange(4)), "(owner_id)"]
    statements = [
        *(f"DROP TABLE IF EXISTS {table}" for table in ("job", "owner", "copy")),
        "CREATE TABLE owner (id INTEGER PRIMARY KEY, plan INT, level INT, mark)",
        "CREATE TABLE copy (first, second)",
        "CREATE TABLE job (state TEXT, name TEXT, sent BOOL, rank INT, due INT,"
        f" owner_id INT REFERENCES owner, part INT NOT NULL, mark INT, {KEYS[key][1]}",
        *(f"CREATE INDEX job_{number} ON job {terms}" for number, terms in enumerate(indexes)),
        f"INSERT INTO owner VALUES {', '.join(owners)}",
        f"INSERT INTO job VALUES {', '.join(jobs)}",
    ]
    return ";".join(statements)


def tied_batch(random: Random, key: str) -> Batch:
    """Return a batch for the tables of `tied_schema`."""
    shape = random.choice(["update", "delete", "copy", "claim", "scalar"])
    where, values = random.choice(FILTERS)
    order = random.choice(ORDERS)

    source = "job"
    if shape == "scalar":
        where += " AND owner_id = owner.id"
    elif random.random() < 0.25:
        source += f" {random.choice(['INNER', 'LEFT'])} JOIN owner ON owner_id = owner.id"
        where += " AND level < 5 AND plan = 0"

    clauses = f"FROM {source} WHERE {where}"
    if order:
        clauses += f" ORDER BY {order}"

    if shape == "scalar":
        first = f"(SELECT job.id {clauses} LIMIT 1)"
        return Batch(f"SELECT {first} FROM owner", f"UPDATE owner SET mark = {first}", values)
    if shape == "copy":
        read = f"SELECT job.id, name {clauses} LIMIT ? OFFSET ?"
        return Batch(read, f"INSERT INTO copy {read}", (*values, 5, 1))

    columns, _ = KEYS[key]
    read = f"SELECT {columns} {clauses} LIMIT {1 if shape == 'claim' else 3}"
    writes = {
        "update": f"UPDATE job SET mark = mark + 1 WHERE ({columns}) IN ({read})",
        "claim": f"UPDATE job SET mark = mark + 1 WHERE ({columns}) = ({read})",
        "delete": f"DELETE FROM job WHERE ({columns}) IN ({read})",
    }
    return Batch(read, writes[shape], values)
