"""Warnings about writes that may produce different data on different nodes."""

from __future__ import annotations

import apsw
import pytest

from pyrqlite._plan.determinism.static_rewrites import plan_constants
from pyrqlite._plan.determinism.warnings import write_causes
from pyrqlite._sql.statement import parse
from pyrqlite.errors import DeterminismWarning
from tests.support.sqlite_oracle import schema_of

DATABASE = apsw.Connection(":memory:")
DATABASE.execute("""
CREATE TABLE t(id INTEGER PRIMARY KEY, a, b);
CREATE TABLE keyless(a, b);
CREATE TABLE stamped(id INTEGER PRIMARY KEY, a, created NOT NULL DEFAULT CURRENT_TIMESTAMP, day DATE);
CREATE TABLE zoned(id INTEGER PRIMARY KEY, at DEFAULT (datetime('now', 'localtime')));
CREATE TABLE doubtful(id INTEGER PRIMARY KEY, a CHECK (a <> random()));
CREATE TABLE watched(id INTEGER PRIMARY KEY, a, changed);
CREATE TRIGGER touch AFTER UPDATE ON watched BEGIN UPDATE watched SET changed = CURRENT_TIMESTAMP; END;
CREATE TABLE outer_one(id INTEGER PRIMARY KEY, a);
CREATE TRIGGER outer_t AFTER DELETE ON outer_one BEGIN UPDATE watched SET a = 1; END;
CREATE TRIGGER outer_d AFTER INSERT ON outer_one BEGIN INSERT INTO stamped(a) VALUES (1); END;
CREATE TABLE place(id INTEGER PRIMARY KEY, list, number, UNIQUE (list, number));
CREATE VIEW ages AS SELECT id, julianday('now') AS age FROM t;
CREATE VIEW old AS SELECT id FROM ages WHERE age > 100;
""")
SCHEMA = schema_of(DATABASE)


def causes(sql: str) -> list[tuple[str, ...]]:
    return [cause.key for cause in write_causes(parse(sql), SCHEMA)]


@pytest.mark.parametrize(
    ("sql", "keys"),
    [
        # No warning.
        ("INSERT INTO t VALUES (1, 2, 3)", []),
        ("INSERT INTO stamped(a) VALUES (?)", []),  # completed
        (
            "INSERT INTO stamped(a) VALUES (1) ON CONFLICT DO UPDATE SET created = excluded.created",
            [],
        ),
        ("UPDATE t SET a = b + 1 WHERE id IS DISTINCT FROM 5", []),
        ("UPDATE stamped SET created = '2020-01-01' WHERE created < '2019-01-01'", []),
        ("DELETE FROM doubtful WHERE id = 1", []),
        ("DELETE FROM watched", []),
        ("INSERT INTO watched(a) VALUES (1)", []),
        ("INSERT INTO keyless SELECT a, b FROM t", []),
        ("INSERT INTO t SELECT id, a, 1 FROM t", []),
        ("INSERT INTO t(a) SELECT a FROM t ORDER BY id", []),
        ("INSERT INTO t(a) SELECT a FROM t ORDER BY id LIMIT 5", []),
        ("INSERT INTO t(a) SELECT ? WHERE NOT EXISTS (SELECT 1 FROM t)", []),
        ("SELECT * FROM ages", []),
        # Causes in the schema.
        ("UPDATE watched SET a = 1", [("trigger", "touch")]),
        ("DELETE FROM outer_one", [("trigger", "touch")]),
        ("INSERT INTO outer_one(a) VALUES (1)", [("trigger", "outer_d")]),
        ("INSERT INTO doubtful(a) VALUES (1)", [("check", "doubtful")]),
        ("UPDATE doubtful SET a = 1", [("check", "doubtful")]),
        ("INSERT INTO zoned DEFAULT VALUES", [("zone", "zoned", "at")]),
        ("INSERT INTO zoned(at) VALUES (1)", []),
        ("INSERT INTO keyless(a) SELECT age FROM ages", [("view", "ages")]),
        ("DELETE FROM t WHERE id IN (SELECT id FROM old)", [("view", "ages")]),
        (
            "REPLACE INTO stamped(id, created) SELECT a, b FROM t ORDER BY id",
            [("default", "stamped", "created")],
        ),
        ("INSERT INTO keyless(rowid, a) VALUES (1, 2)", [("rowid", "keyless")]),
        ("UPDATE keyless SET _rowid_ = 7", [("rowid", "keyless")]),
        ("DELETE FROM keyless WHERE rowid = 1", [("rowid", "keyless")]),
        ("INSERT INTO keyless SELECT rowid, a FROM t", []),
        ("INSERT INTO keyless VALUES (1, 2) RETURNING rowid", []),
        ("UPDATE t SET a = 1 WHERE rowid = 5", []),
        # Row order.
        ("INSERT INTO t(a) SELECT DISTINCT list FROM place", [("order", "t")]),
        ("INSERT INTO t(a) SELECT list FROM (SELECT * FROM place ORDER BY id)", [("order", "t")]),
        ("INSERT INTO t(a) SELECT a FROM t UNION SELECT b FROM t ORDER BY 1", []),
        (
            "INSERT OR IGNORE INTO keyless SELECT DISTINCT list, 1 FROM place",
            [("order", "keyless")],
        ),
        (
            "INSERT INTO t SELECT DISTINCT list, number, 1 FROM place WHERE true ON CONFLICT DO NOTHING",
            [("order", "t")],
        ),
        ("UPDATE t SET a = u.a FROM keyless AS u WHERE u.b = t.b", [("from", "t")]),
        ("UPDATE t SET a = (SELECT number) FROM place WHERE list = b", [("from", "t")]),
        ("UPDATE t AS x SET a = t.a FROM t WHERE t.b = x.b", [("from", "t")]),
        (
            "WITH n AS (SELECT id FROM t LIMIT 1) UPDATE t SET a = a + t.b FROM n WHERE t.id = n.id",
            [],
        ),
        ("DELETE FROM t WHERE id IN (SELECT id FROM t LIMIT 5)", []),  # the driver adds an ORDER BY
        ("DELETE FROM t WHERE id IN (SELECT DISTINCT a FROM t LIMIT 5)", [("ties", "t")]),
        ("DELETE FROM t WHERE id IN (SELECT id FROM t ORDER BY id LIMIT 5)", []),
        (
            "DELETE FROM t WHERE id IN (SELECT DISTINCT a FROM t LIMIT 5) ORDER BY a LIMIT 1",
            [("ties", "t")],
        ),
        ("DELETE FROM t WHERE EXISTS (SELECT 1 FROM keyless WHERE b = t.b LIMIT 1)", []),
        ("UPDATE t SET a = 1 ORDER BY id LIMIT 1", []),
        ("INSERT INTO keyless SELECT a, b FROM t LIMIT 5", []),
        # Rows that can conflict with each other.
        ("UPDATE t SET id = id + 1", [("steps", "t")]),
        ("UPDATE t SET id = id + 1 WHERE a = 3", [("steps", "t")]),
        ("UPDATE t SET id = id + 1 WHERE t.id = 3", []),
        ("UPDATE t SET a = id + 1", []),
        ("UPDATE place SET list = trim(list)", []),
        (
            "UPDATE place SET number = number + 1 WHERE list = 5 AND number > 7",
            [("steps", "place")],
        ),
        ("UPDATE place SET (list, number) = (5, -number) WHERE id = ?", []),
        # DDL.
        ("CREATE TABLE x(a DEFAULT CURRENT_TIMESTAMP, CHECK (a <> ''))", []),
        ("CREATE TABLE IF NOT EXISTS x(a CHECK (a < CURRENT_DATE))", [("check", "x")]),
        (
            "CREATE TRIGGER y AFTER INSERT ON t BEGIN UPDATE t SET a = random(); END",
            [("trigger", "y")],
        ),
        ("CREATE TRIGGER y AFTER INSERT ON t BEGIN UPDATE t SET a = 'random()'; END", []),
        ("CREATE VIEW z AS SELECT CURRENT_TIME", [("view", "z")]),
        ("CREATE INDEX i ON t(a)", []),
        ("DROP TABLE t", []),
    ],
)
def test_causes(sql: str, keys: list[tuple[str, ...]]) -> None:
    assert causes(sql) == keys


def test_triggers_are_followed_as_sqlite_fires_them() -> None:
    database = apsw.Connection(":memory:")
    database.execute("""
        PRAGMA foreign_keys = ON;
        CREATE TABLE parent (id INTEGER PRIMARY KEY, name UNIQUE ON CONFLICT REPLACE);
        CREATE TABLE child (parent REFERENCES parent ON DELETE CASCADE, a, b);
        CREATE TRIGGER gone AFTER DELETE ON child BEGIN UPDATE child SET b = random(); END;
        CREATE TRIGGER moved AFTER UPDATE OF a ON child BEGIN UPDATE child SET b = random(); END;
    """)
    schema = schema_of(database)
    [cause] = write_causes(parse("INSERT INTO parent VALUES (1, 'a')"), schema)
    assert cause.key == ("trigger", "gone")
    assert not write_causes(parse("UPDATE child SET b = 1"), schema)


def test_messages_say_what_to_do() -> None:
    [cause] = write_causes(parse("UPDATE watched SET a = 1"), SCHEMA)
    assert "bind" in cause.message
    assert issubclass(DeterminismWarning, UserWarning)


@pytest.mark.parametrize(
    ("sql", "keys"),
    [
        ("UPDATE parent SET created = 1", [("trigger", "same_name")]),
        ("DELETE FROM parent", [("trigger", "cascaded"), ("trigger", "orphaned")]),
        ("INSERT INTO parent VALUES (1, 2)", []),
        ("INSERT INTO parent VALUES (1, time_to_unix(now()))", [("extension", "now")]),
        ("INSERT INTO timed DEFAULT VALUES", [("extension", "time_now")]),
        ("DELETE FROM timed", [("trigger", "extended")]),
        ("SELECT time_now()", []),
    ],
)
def test_clock_reads_through_triggers_and_cascades(sql: str, keys: list[tuple[str, ...]]) -> None:
    database = apsw.Connection(":memory:")
    database.execute("""
        PRAGMA foreign_keys = ON;
        CREATE TABLE parent(id INTEGER PRIMARY KEY, created);
        CREATE TABLE child(id INTEGER PRIMARY KEY REFERENCES parent ON DELETE CASCADE);
        CREATE TABLE toy(owner REFERENCES child ON DELETE SET NULL);
        CREATE TABLE audit(what, created DEFAULT CURRENT_TIMESTAMP);
        CREATE TABLE timed(at DEFAULT (time_now()));
        CREATE TRIGGER complete AFTER INSERT ON parent BEGIN INSERT INTO audit VALUES (1, 2); END;
        CREATE TRIGGER same_name AFTER UPDATE ON parent BEGIN INSERT INTO audit(what) VALUES (old.created); END;
        CREATE TRIGGER cascaded AFTER DELETE ON child BEGIN INSERT INTO audit(what) VALUES (1); END;
        CREATE TRIGGER orphaned AFTER UPDATE ON toy BEGIN INSERT INTO audit(what) VALUES (2); END;
        CREATE TRIGGER extended AFTER DELETE ON timed BEGIN INSERT INTO audit VALUES (1, time_since(old.at)); END;
    """)
    assert [cause.key for cause in plan_constants(parse(sql), schema_of(database)).causes] == keys
