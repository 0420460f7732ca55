"""Triggers and views as applications write them, and the ways to send a write."""

from collections.abc import Sequence

from pyrqlite import Connection
from pyrqlite._sql.statement import split
from tests.support.twin import Twin

NOW = 1_000_000_000.25
NOW_TEXT = "2001-09-09 01:46:40"
TOKEN = "lower(hex(randomblob(16)))"
TABLES = f"""
    CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT, n INT CHECK (n >= 0), due, at);
    CREATE TABLE part (uuid TEXT PRIMARY KEY, item REFERENCES item ON DELETE CASCADE, at);
    CREATE TABLE tally (kind, n, at, PRIMARY KEY (kind, n)) WITHOUT ROWID;
    CREATE TABLE trail (id INTEGER PRIMARY KEY, what, at NOT NULL DEFAULT CURRENT_TIMESTAMP);
    CREATE TABLE outbox (what, token NOT NULL UNIQUE DEFAULT ({TOKEN}));
    CREATE VIRTUAL TABLE words USING fts5(name);
    INSERT INTO item VALUES (1, 'a', 1, '2001-09-10', NULL), (2, 'b', 1, '2001-09-10', NULL);
    INSERT INTO part VALUES ('f3', 1, NULL), ('0b', 2, NULL), ('7c', 2, NULL);
    INSERT INTO tally VALUES ('x', 1, NULL), ('x', 2, NULL);
"""
TABLE_NAMES = ("item", "part", "tally", "trail", "outbox", "words")
BUMP = "UPDATE item SET n = n + 1"
WRITES = (
    "INSERT INTO item (id, name, n, due) VALUES (3, 'c', 1, datetime('now', '+1 hour'))",
    f"{BUMP} WHERE id = 1",
    BUMP,
    "DELETE FROM item WHERE id = 2",
)


def trigger(body: str, event: str = "AFTER UPDATE OF n ON item", name: str = "g") -> str:
    return f"CREATE TRIGGER {name} {event} BEGIN {body}; END;"


def stamp(value: str, event: str = "AFTER UPDATE OF n ON item") -> str:
    return trigger(f"UPDATE item SET at = {value} WHERE id = new.id", event, "touch")


TOUCH = stamp("CURRENT_TIMESTAMP")
AUDIT = trigger("INSERT INTO trail (what) VALUES (old.n || '>' || new.n)", name="audit")

CLOCK_SHAPES = {
    "keyword": TOUCH,
    "milliseconds": stamp(
        "strftime('%Y-%m-%dT%H:%M:%fZ', 'now')", "AFTER UPDATE ON item WHEN new.at IS old.at"
    ),
    "before": stamp("strftime('%s')", "BEFORE UPDATE ON item"),
    "subsec": stamp("unixepoch('subsec')"),
    "double quotes": stamp('DATETIME("NOW")'),
    "julian day": stamp("CAST((julianday() - 2440587.5) * 86400 AS INTEGER)"),
    "modifier": stamp("datetime('now', '+' || new.n || ' days')"),
    "nested calls": stamp("datetime(strftime('%s', 'now'), 'unixepoch')"),
    "fallback": stamp("datetime(coalesce(new.at, 'now'))", "AFTER INSERT ON item"),
    "nested fallback": stamp("date(ifnull(new.at, datetime('now')))"),
    "case": stamp("timediff(CASE WHEN new.n > 2 THEN 'now' ELSE new.due END, 'now')"),
    "concatenation": stamp("datetime(CURRENT_DATE||' '||CURRENT_TIME)"),
    "string like a mark": stamp("'/*pyrqlite*/' || CURRENT_DATE"),
    "default": AUDIT,
    "default in a copy": trigger(
        "INSERT INTO trail (what) SELECT uuid FROM part WHERE item = new.id"
    ),
    "default for null": trigger("REPLACE INTO trail SELECT new.id, new.name, new.at"),
    "json": trigger("INSERT INTO trail VALUES (NULL, json_object('day', date()), time())"),
    "firing order": TOUCH
    + AUDIT
    + trigger("INSERT INTO trail (what) SELECT at FROM item WHERE id = new.id"),
    "own rowid": trigger(
        "INSERT INTO trail (what) VALUES (1); UPDATE item SET at = last_insert_rowid() WHERE id = new.id"
    ),
    "upsert": trigger(
        "INSERT INTO tally VALUES ('x', new.n, date()) ON CONFLICT DO UPDATE SET at = unixepoch()"
    ),
    "cascade": trigger("INSERT INTO trail (what) VALUES (old.uuid)", "AFTER DELETE ON part"),
    "expiry": trigger("DELETE FROM item WHERE due < datetime('now')", "BEFORE INSERT ON item"),
    "deadline": trigger(
        "SELECT RAISE(ABORT, 'past')", "BEFORE INSERT ON item WHEN new.due < datetime('now')"
    ),
    "search": TOUCH + trigger("INSERT INTO words VALUES (new.name || ' ' || CURRENT_DATE)"),
    "renamed": f"{AUDIT} ALTER TABLE trail RENAME at TO created;",
}

RANDOM_SHAPES = {
    "id": stamp(TOKEN, "AFTER INSERT ON item WHEN new.at IS NULL"),
    "integers": stamp("printf('%016x%016x', random(), random())"),
    "random default": trigger("INSERT INTO outbox (what) VALUES (date()), (new.n)"),
    "children": trigger(f"UPDATE part SET at = {TOKEN} WHERE item = new.id"),
    "named value": stamp(f"(SELECT u || '-' || u FROM (SELECT {TOKEN} AS u))"),
    "named value for each row": trigger(
        f"UPDATE part SET at = (SELECT uuid || '-' || u FROM (SELECT {TOKEN} AS u))"
    ),
    "default of a rowid": "DROP TABLE trail;"
    "CREATE TABLE trail (id INTEGER PRIMARY KEY DEFAULT (random()), what);" + AUDIT,
    "one value for all": trigger(f"UPDATE part SET at = (SELECT {TOKEN})"),
    "composite key": trigger(f"UPDATE tally SET at = {TOKEN} WHERE kind = 'x' AND n = new.id"),
    "update from": trigger(f"UPDATE part SET at = {TOKEN} FROM item WHERE item.id = part.item"),
    "join": trigger("INSERT INTO outbox (what) SELECT 1 FROM part AS r, json_each('[1, 1]')"),
    "nested triggers": trigger("INSERT INTO outbox (what) VALUES (1), (1)")
    + trigger("INSERT INTO outbox (what) VALUES (0)", "AFTER INSERT ON outbox WHEN new.what", "h"),
    "own count": trigger(
        f"UPDATE part SET at = {TOKEN} WHERE item = new.id; INSERT INTO trail (what) VALUES (changes())"
    ),
}

_ROUTES = ("script", "transaction", "locked")
MODES = (
    *("autocommit", "returning", *_ROUTES),
    *(f"imported {route}" for route in ("autocommit", *_ROUTES)),
    *(f"one {route}" for route in _ROUTES),
)


def send(db: Connection, twin: Twin, mode: str, ddl: str, writes: Sequence[str]) -> None:
    """Run DDL and writes. "imported" DDL comes from another program, and "one" runs both together."""
    if mode.startswith("imported"):
        twin.run_without_driver(ddl)
    elif mode.startswith("one"):
        writes = [*split(ddl), *writes]
    else:
        db.executescript(ddl)

    if mode.endswith("script"):
        db.executescript(";".join(writes))
        return

    if mode.endswith("transaction"):
        db.execute("BEGIN")
    elif mode.endswith("locked"):
        db.execute("BEGIN IMMEDIATE")
    for sql in writes:
        db.execute(f"{sql} RETURNING 1 + 1" if mode == "returning" else sql)
    db.commit()
