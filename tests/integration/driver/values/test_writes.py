"""Bulk writes store the same data as writing the rows one at a time."""

import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import pyrqlite
from pyrqlite import Connection
from tests.integration.driver.values.queries import Reference
from tests.integration.driver.values.values import DECLARED, chance, value
from tests.support.properties import examples
from tests.support.servers import reset_server

CELLS = [
    *(
        "?",
        "?",
        "?",
        "?",
        "?",
        "1",
        "'x'",
        "NULL",
        "x'00ff'",
        "-? < 1",  # how -0.0 is stored depends on the SQLite version
        "? || 'y'",
        "? + 1",
        "abs(?)",
        "upper(?)",
    ),
    *(
        "coalesce(?, 'd')",
        "hex(?)",
        "typeof(?)",
        "max(?, 3)",
        "max(?)",
        "min(?)",
        "ifnull(?, ?)",
        "(?)",
    ),
    *(
        "length(?)",
        "trim(?)",
        "nullif(?, 1)",
        "CAST(? AS TEXT)",
        "? IS NULL",
        "quote(?)",
        "json(?)",
        "iif(?, ?, 3)",
    ),
    *(
        "round(?)",
        "substr(?, 2)",
        "replace(?, 'a', 'b')",
        "(SELECT count(*) FROM t)",
        "(SELECT ?)",
        "unhex(?)",
    ),
    *(
        "CASE WHEN ? THEN ? END",
        "? COLLATE NOCASE",
        "+?",
        "~?",
        "? % 3",
        "sign(?)",
        "instr(?, 'a')",
        "char(65)",
    ),
]
STYLES = ["?", ":n", "@n", "$n", "?n"]
CONFLICTS = ["", "", "", "", " OR IGNORE", " OR REPLACE", " OR ABORT", " OR FAIL", " OR ROLLBACK"]
UPSERTS = [
    *("", "", "", " ON CONFLICT DO NOTHING", " ON CONFLICT(u) DO UPDATE SET n = n + 1"),
    *(" ON CONFLICT(u) DO UPDATE SET c0 = excluded.c0, n = n + 1 WHERE excluded.c0 IS NOT NULL",),
]
CONSTRAINTS = [
    "",
    "",
    " UNIQUE",
    " NOT NULL",
    " CHECK (typeof(c0) <> 'blob')",
    " DEFAULT 5",
    " NOT NULL DEFAULT 'd'",
]


@dataclass
class Work:
    """A schema, an INSERT and its parameter sets."""

    schema: list[str] = field(default_factory=list)
    sql: str = ""
    rows: list[Any] = field(default_factory=list)


def work(random: Random) -> Work:
    columns = random.randint(1, 4)
    made = Work()
    definitions = ["u", "n INTEGER DEFAULT 0"]
    definitions += [
        f"c{number} {_declared_type(random)}{random.choice(CONSTRAINTS) if number == 0 else ''}"
        for number in range(columns)
    ]
    key = random.choice(["", "id INTEGER PRIMARY KEY, ", "id INTEGER PRIMARY KEY AUTOINCREMENT, "])
    strict = ""
    made.schema = [
        f"CREATE TABLE t ({key}{', '.join(definitions)}){strict}",
        "CREATE TABLE log (a, b, c)",
    ]
    unique = chance(random, 60)
    if unique:
        made.schema.append("CREATE UNIQUE INDEX i ON t(u)")
    made.schema += random.choice(TRIGGERS)
    if chance(random, 20):
        made.schema.append("INSERT INTO t(u, c0) VALUES (1, 'first')")
    _insert(made, random, columns, unique)
    return made


def _declared_type(random: Random) -> str:
    declared = random.choice(DECLARED)
    return "TEXT" if "DEFAULT" in declared else declared


TRIGGERS = [
    [],
    [],
    [
        "CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO log VALUES (new.rowid, new.c0, typeof(new.c0)); END"
    ],
    ["CREATE TRIGGER g BEFORE INSERT ON t WHEN new.c0 IS NULL BEGIN SELECT RAISE(IGNORE); END"],
    [
        "CREATE TRIGGER g AFTER INSERT ON t WHEN new.c0 = 1 BEGIN SELECT RAISE(ABORT, 'no ones'); END"
    ],
    [
        "CREATE TRIGGER g AFTER INSERT ON t BEGIN "
        "UPDATE t SET n = (SELECT count(*) FROM t) WHERE rowid = new.rowid; END"
    ],
    ["CREATE TRIGGER g AFTER DELETE ON t BEGIN INSERT INTO log VALUES ('gone', old.c0, 0); END"],
]


def _insert(made: Work, random: Random, columns: int, unique: bool) -> None:
    cells = [random.choice(CELLS) for _ in range(columns)]
    cells.insert(0, "?")
    names = ["u", *(f"c{number}" for number in range(columns))]
    verb = "REPLACE" if chance(random, 5) else f"INSERT{random.choice(CONFLICTS)}"
    upsert = random.choice(UPSERTS) if unique and verb == "INSERT" else ""
    text = ", ".join(cells)
    count = text.count("?")
    style = random.choice(STYLES)
    if style != "?":
        text = _number_placeholders(text, style)
    comment = random.choice(["", "", "", " /* ? */ "])
    table = random.choice(["t", "main.t", "[t]"])
    made.sql = f"{verb} INTO {table} ({', '.join(names)}) VALUES{comment}({text}){upsert}"
    named = style not in ("?", "?n")
    pool = [value(random) for _ in range(4)]
    for _ in range(random.randint(0, 6)):
        row = [random.choice(pool) if chance(random, 60) else value(random) for _ in range(count)]
        row[0] = random.randrange(8) if chance(random, 90) else row[0]
        made.rows.append({f"p{n}": cell for n, cell in enumerate(row)} if named else row)


def _number_placeholders(text: str, style: str) -> str:
    chunks = text.split("?")
    marks = [f"?{n + 1}" if style == "?n" else f"{style[0]}p{n}" for n in range(len(chunks) - 1)]
    return "".join(a + b for a, b in zip(chunks, [*marks, ""], strict=True))


Stored = list[list[tuple[Any, ...]]]
Run = Callable[[str], list[tuple[Any, ...]]]


def table_contents(run: Run) -> Stored:
    """The contents of both tables: rowids, storage classes and exact values, as ASCII."""
    found = []
    for table in ("t", "log"):
        columns = [name for (name,) in run(f"SELECT name FROM pragma_table_info('{table}')")]
        exact = ", ".join(_EXACT.format(name) for name in columns)
        found.append(run(f"SELECT rowid, {exact} FROM {table} ORDER BY rowid"))
    return found


_EXACT = "typeof({0}) || CASE typeof({0}) WHEN 'real' THEN printf('%!.17g', {0}) ELSE hex({0}) END"


def connection_contents(connection: Connection) -> Stored:
    return table_contents(lambda sql: connection.execute(sql).fetchall())


def insert_each_in_sqlite(made: Work) -> tuple[Stored, int | None]:
    """Insert the rows one by one in SQLite, atomically. The count is None if a row fails."""
    reference = Reference()
    for sql in made.schema:
        reference.run(sql)
    reference.run("BEGIN")
    changed = 0
    try:
        for row in made.rows:
            reference.connection.execute(made.sql, row)
            changed += reference.connection.changes()
    except Exception:
        if reference.connection.in_transaction:
            reference.run("ROLLBACK")
        return table_contents(reference.run), None
    reference.run("COMMIT")
    return table_contents(reference.run), changed


@examples(60)
@given(random=st.randoms())
@pytest.mark.slow
def test_executemany(random: Random, url: str) -> None:
    made = work(random)
    expected, changed = insert_each_in_sqlite(made)
    reset_server(url)
    connection = pyrqlite.connect(url, autocommit=True)
    for sql in made.schema:
        connection.execute(sql)
    cursor = connection.cursor()
    counted: int | None = None
    with contextlib.suppress(pyrqlite.Error):
        cursor.executemany(made.sql, made.rows)
        counted = cursor.rowcount
    assert counted == changed, made
    assert connection_contents(connection) == expected, made
    connection.close()


@examples(40)
@given(random=st.randoms())
def test_execute(random: Random, url: str) -> None:
    """Each statement is committed separately."""
    made = work(random)
    reference = Reference()
    reset_server(url)
    connection = pyrqlite.connect(url, autocommit=True)
    for sql in made.schema:
        reference.run(sql)
        connection.execute(sql)
    cursor = connection.cursor()
    for row in made.rows:
        failed = False
        try:
            reference.connection.execute(made.sql, row)
        except Exception:
            failed = True
        try:
            cursor.execute(made.sql, row)
        except pyrqlite.Error:
            assert failed, (made, row)
        else:
            assert not failed, (made, row)
            assert cursor.rowcount == reference.connection.changes()
    assert connection_contents(connection) == table_contents(reference.run), made
    connection.close()
