"""Compare random mixes of placeholders, calls, transactions, tables and values with SQLite."""

import datetime
import math
import random
import re
from collections.abc import Sequence
from contextlib import closing, nullcontext
from typing import Any, NamedTuple

import apsw
import pytest

import pyrqlite
from rqlite_embedded import EmbeddedServer, Options
from tests.support.properties import SCALE
from tests.support.rqlited import NodeOptions
from tests.support.servers import NodeFactory

pytestmark = pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning")

NOW = 1_700_000_000
# Automatic keys are all greater than this key. They are not compared, as the driver leaves gaps.
LAST_KEY = 50
TABLES = {
    "plain": "(id INTEGER PRIMARY KEY, a, b TEXT, c)",
    "counted": "(id INTEGER PRIMARY KEY AUTOINCREMENT, a INT, b NOT NULL, c DEFAULT CURRENT_TIMESTAMP)",
    "drawn": "(id INTEGER PRIMARY KEY, a UNIQUE, b, c DEFAULT (typeof(random()) || date('now')))",
    "named": "(id INTEGER PRIMARY KEY, a TEXT COLLATE NOCASE UNIQUE, b REAL, c DEFAULT 3)",
    "child": "(id INTEGER PRIMARY KEY, a REFERENCES child ON DELETE CASCADE, b DATETIME, c)",
    "logged": "(id INTEGER PRIMARY KEY, a UNIQUE ON CONFLICT IGNORE, b BLOB CHECK (b IS NOT 2), c)",
    "keyed": "(id INT, a TEXT PRIMARY KEY, b BOOLEAN, c DEFAULT (unixepoch())) WITHOUT ROWID",
    "dated": "(id INTEGER PRIMARY KEY, a, b NOT NULL ON CONFLICT REPLACE DEFAULT CURRENT_DATE, c)",
    "heap": "(id INT, a NUMERIC, b, c DEFAULT (length(randomblob(3))))",
}
SCHEMA = (
    "".join(f"CREATE TABLE {name} {text};" for name, text in TABLES.items())
    + """
CREATE TRIGGER logs AFTER INSERT ON logged BEGIN INSERT INTO heap VALUES (7, new.a, new.b, 0); END;
CREATE VIEW shown AS SELECT * FROM heap;
CREATE TRIGGER adds INSTEAD OF INSERT ON shown BEGIN INSERT INTO heap VALUES (8, new.a, new.b, 0); END;
"""
)
DATA = "".join(
    f"DELETE FROM {name};"
    f"INSERT INTO {name} VALUES (1, 1, 'now', 0), (2, 2, 1, 0), ({LAST_KEY}, {LAST_KEY}, 0, 0);"
    for name in TABLES
)
# K is a key, V a value, and E an expression.
INSERTS = [
    "(a, b) VALUES (E, E)",
    "(a, b) VALUES (V, V)",
    "(b, id, a) VALUES (E, K, E)",
    "(a, b, id) VALUES (E, E, NULL)",
    "(id, a, b) VALUES (NULL, E, E)",
    "VALUES (K, E, E, E)",
    "(a, b) VALUES (E, E), (E, E)",
    "(id, a, b) VALUES (K, E, E), (NULL, E, E)",
    "(a, b, c) SELECT E, date(b), E FROM plain WHERE id = K",
    "(id, a, b) VALUES (K, E, E), (K, E, E)",
    "DEFAULT VALUES",
]
UPSERTS = [
    " ON CONFLICT DO NOTHING",
    " ON CONFLICT DO UPDATE SET b = excluded.b",
    " ON CONFLICT DO UPDATE SET b = E, c = date(excluded.b) WHERE b IS NOT V",
]
CHANGES = [
    "UPDATE T SET a = E WHERE id = K",
    "UPDATE T SET b = E, c = E WHERE id IN (K, K)",
    "UPDATE T SET b = V WHERE a = E",
    "UPDATE OR IGNORE T SET c = datetime(coalesce(b, V)), a = E WHERE id = K",
    "DELETE FROM T WHERE id = K",
    "DELETE FROM T WHERE a = E -- comment",
]
RETURNING = ["id", "*", "b, E", "a", "b AS x, E y, quote(b)"]
READS = [
    "SELECT * FROM T WHERE id = K",
    "SELECT *, V FROM T WHERE a IN (V, V)",
    "SELECT x.b, y.b FROM T x LEFT JOIN named y ON x.a = y.a WHERE x.a = V",
]
EXPRESSIONS = [
    *["V"] * 12,
    "1",
    "NULL",
    "CURRENT_TIMESTAMP",
    "datetime(V)",
    "coalesce(V, V)",
    "typeof(random())",
    "(SELECT count(*) FROM named)",
]
KEYS = [1, 1, 2, 3, 4, None, None, "2", 3.0, True]
VALUES = [
    *[1, 2, 3, None, "a"] * 2,
    *("A", "1", "", "now", "x'00'", "a\0b", "é'\"?{}", "[1]", "2020-01-02 03:04:05"),
    *(b"", b"\0\xff", b"a", 1.0, 0.1, math.inf, -math.inf, -(2**63), True),
    datetime.date(2020, 1, 2),
]


class FixedClock(apsw.VFS):
    def xCurrentTimeInt64(self) -> int:
        return NOW * 1000 + 210_866_760_000_000


CLOCK = FixedClock("fixed clock", "")


class Call(NamedTuple):
    """A driver call, and the equivalent statements without placeholders."""

    method: str
    arguments: tuple[Any, ...]
    plain: Sequence[str]


def literal(value: object) -> str:
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    if isinstance(value, (str, datetime.date)):
        return "('" + str(value).replace("'", "''").replace("\0", "' || char(0) || '") + "')"
    return "NULL" if value is None else f"(0 + {value})".replace("inf", "9e999")


def draw_statement(draw: random.Random, table: str) -> str:
    kind = draw.random()
    if kind < 0.55:
        verb = draw.choice([*["INSERT"] * 5, "REPLACE", "INSERT OR IGNORE"])
        text = f"{verb} INTO T {draw.choice(INSERTS)}"
        if "DEFAULT" not in text and draw.random() < 0.25:
            text += draw.choice(UPSERTS)
    else:
        text = draw.choice(CHANGES if kind < 0.85 else READS)
    # With RETURNING, SQLite may accept a write to a view that has no matching trigger.
    if kind < (0.55 if table == "shown" else 0.85) and draw.random() < 0.25:
        text += f"\nRETURNING {draw.choice(RETURNING)}"
    if kind < 0.85 and draw.random() < 0.1:
        text = f"WITH w AS (SELECT V) {text}"
    return re.sub(r"\bE\b", lambda _: draw.choice(EXPRESSIONS), text)


def draw_call(draw: random.Random, table: str, *, allows_script: bool) -> Call:
    text = re.sub(r"\bT\b", table, draw_statement(draw, table))
    kinds, template = re.findall(r"\b[KV]\b", text), re.sub(r"\b[KV]\b", "{}", text)
    style = draw.choice(["?", "?{}", ":{}", ":n{}"])
    places = list(range(len(kinds)))
    if style != "?":
        draw.shuffle(places)
        if len(kinds) > 1 and draw.random() < 0.3:  # one value is used twice
            places[places.index(max(places))] = 0
    keys = {place for place, kind in zip(places, kinds, strict=True) if kind == "K"}
    is_many = not text.startswith("SELECT") and draw.random() < 0.4
    # For packed rows, SQLite checks foreign keys only after the last row.
    rows: list[Any] = [
        [draw.choice(KEYS if place in keys else VALUES) for place in range(len(set(places)))]
        for _ in range(draw.randint(1, 3) if is_many and table != "child" else 1)
    ]
    plain = [template.format(*(literal(row[place]) for place in places)) for row in rows]
    if allows_script and draw.random() < 0.1:
        return Call("executescript", ("\n;".join(plain),), plain)
    if style == ":n{}":
        rows = [{f"n{number}": value for number, value in enumerate(row, 1)} for row in rows]
    sql = template.format(*(style.format(place + 1) for place in places))
    if is_many:
        return Call("executemany", (sql, rows), plain)
    return Call("execute", (sql, rows[0]), plain)


def comparable(rows: Any) -> list[str]:
    return sorted(
        repr(["automatic" if type(first) is int and first > LAST_KEY else first, *others])
        for first, *others in rows
    )


def in_sqlite(local: apsw.Connection, call: Call) -> tuple[list[str], int] | str:
    """Return the rows and their count, or the error."""
    count = 0
    shows_rows = call.method == "execute" and re.search("^SELECT|RETURNING", call.plain[0])
    try:
        with local:
            for sql in call.plain:
                rows = local.execute(sql).fetchall()
                count += len(rows) if shows_rows else local.changes()
    except apsw.Error as error:
        return str(error)
    return comparable(rows if call.method == "execute" else ()), count


def compare_call(
    connection: pyrqlite.Connection, local: apsw.Connection, call: Call, mode: str
) -> None:
    local.execute("SAVEPOINT call")
    expected = in_sqlite(local, call)
    # These two modes report neither results nor errors.
    is_blind = mode in ("queue", "pipeline") and not (
        isinstance(expected, str) or call.plain[0].startswith("SELECT")
    )
    is_queued = is_blind and mode == "queue"
    options = {"queue": True, "wait": True} if is_queued and call.method != "executescript" else {}
    cursor = connection.cursor()
    found: object = expected
    try:
        with connection.pipeline() if is_blind and not is_queued else nullcontext():
            getattr(cursor, call.method)(*call.arguments, **options)
    except pyrqlite.NotSupportedError as error:
        if "every node" not in str(error) or not re.search("'now'|random", f"{call}{error}"):
            raise
        local.execute("ROLLBACK TO call")
    except pyrqlite.DatabaseError as error:
        found = str(error).partition(": a row of ")[0]  # a script's error also names the tables
    else:
        if isinstance(expected, str) or not (is_blind or call.method == "executescript"):
            found = comparable(cursor.fetchall() if cursor.description else ()), cursor.rowcount
    local.execute("RELEASE call")
    assert found == expected


def compare(url: str, seed: int) -> None:
    """Make a few calls for one table, and compare their results and the stored rows."""
    draw = random.Random(seed)
    mode = draw.choice(["autocommit", "queue", "transaction", "savepoints", "pipeline"])
    table = draw.choice([*TABLES, "shown"])
    autocommit, once = mode in ("autocommit", "queue"), draw.random() < 0.3
    connection = pyrqlite.connect(url, autocommit=autocommit, exactly_once=once, clock=lambda: NOW)
    with closing(connection), closing(apsw.Connection(":memory:", vfs="fixed clock")) as local:
        local.execute(f"PRAGMA foreign_keys = ON; {SCHEMA}{DATA} BEGIN")
        connection.executescript(DATA)
        for _ in range(6):
            call = draw_call(draw, table, allows_script=autocommit)
            is_undone = mode == "savepoints" and draw.random() < 0.4
            print(seed, mode, once, call.method, call.arguments)
            for database in (connection, local) if is_undone else ():
                database.execute("SAVEPOINT s")
            compare_call(connection, local, call, draw.choice([mode, ""]))
            for database in (connection, local) if is_undone else ():
                database.execute("ROLLBACK TO s")
        connection.commit()
        for sql in (f"SELECT * FROM {table}", "SELECT * FROM heap"):
            found, expected = comparable(connection.execute(sql)), comparable(local.execute(sql))
            assert found == expected


def compare_all(url: str, count: int) -> None:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        for seed in range(round(count * SCALE)):
            compare(url, seed)


def test_embedded_server() -> None:
    with EmbeddedServer(None, Options(fk=True)) as server:
        compare_all(server.url, 20)


@pytest.mark.slow
def test_real_server(rqlited_factory: NodeFactory) -> None:
    options = NodeOptions(foreign_keys=True, extra=("-write-queue-timeout", "1ms"))
    compare_all(rqlited_factory(options).url, 200)
