"""Pinned triggers keep SQLite's rows and firing order, also on a node that applies the log late."""

import re
from contextlib import closing
from functools import partial

import apsw
import pytest

from pyrqlite import Connection
from pyrqlite._plan.binding.system_table_names import TRIGGER_KEY, VERSIONS
from pyrqlite._plan.determinism.pinning import trigger_text
from tests.integration.driver.determinism.triggers.shapes import (
    AUDIT,
    BUMP,
    CLOCK_SHAPES,
    MODES,
    NOW,
    NOW_TEXT,
    RANDOM_SHAPES,
    TABLE_NAMES,
    TABLES,
    TOUCH,
    WRITES,
    send,
)
from tests.support.clients import Connect, query
from tests.support.sqlite_oracle import SQLiteClock
from tests.support.twin import Twin
from tests.support.write_groups import run_as_group

pytestmark = pytest.mark.main

SHAPES = CLOCK_SHAPES | RANDOM_SHAPES
STOPPED_CLOCK = SQLiteClock("stopped", lambda: NOW)
AGED = "CREATE VIEW aged AS SELECT id, datetime('now') AS seen FROM item;"
NEW_TRAIL = "(id INTEGER PRIMARY KEY, what, at DEFAULT (unixepoch()))"


def rows_of(database: Connection | apsw.Connection) -> str:
    """Return all rows and triggers as text. Random tokens are numbered in order of appearance."""
    queries = [f"SELECT * FROM {table}" for table in TABLE_NAMES]
    queries.append("SELECT sql FROM sqlite_schema WHERE type = 'trigger' ORDER BY name")
    text = repr([database.execute(sql).fetchall() for sql in queries])

    numbers: dict[str, int] = {}
    return re.sub(
        "[0-9a-f]{32}", lambda token: f"#{numbers.setdefault(token[0], len(numbers))}", text
    )


def assert_like_sqlite(db: Connection, twin: Twin, *statements: str) -> None:
    assert twin.differing_tables() == set()
    with closing(apsw.Connection(":memory:", vfs="stopped")) as plain:
        plain.execute(";".join(["PRAGMA foreign_keys = ON", TABLES, *statements])).fetchall()
        assert rows_of(db) == rows_of(plain)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("shape", SHAPES)
def test_trigger(db: Connection, twin: Twin, shape: str, mode: str) -> None:
    send(db, twin, mode, SHAPES[shape], WRITES)

    assert_like_sqlite(db, twin, SHAPES[shape], *WRITES)


@pytest.mark.parametrize("shape", SHAPES)
def test_locked_transaction_reads_its_final_values(db: Connection, twin: Twin, shape: str) -> None:
    twin.run_without_driver(SHAPES[shape])
    db.execute("BEGIN IMMEDIATE")
    for sql in WRITES:
        db.execute(sql)

    early = [query(db, f"SELECT * FROM {table}") for table in TABLE_NAMES]
    db.commit()

    assert early == [query(db, f"SELECT * FROM {table}") for table in TABLE_NAMES]


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(
    "write",
    [
        "INSERT INTO trail (what) SELECT seen FROM aged",
        "UPDATE item SET at = (SELECT seen FROM aged WHERE aged.id = item.id)",
        "WITH c AS (SELECT * FROM outer_view) UPDATE item SET at = seen FROM c WHERE k = id",
        "REPLACE INTO trail SELECT id, name, at FROM item",
    ],
)
def test_view_or_default(db: Connection, twin: Twin, write: str, mode: str) -> None:
    views = f"{AGED} CREATE VIEW outer_view (k, seen) AS SELECT * FROM aged;"

    send(db, twin, mode, views, [write])

    assert_like_sqlite(db, twin, views, write)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(
    "migration",
    [
        f"DROP TABLE trail; CREATE TABLE trail {NEW_TRAIL};",
        "ALTER TABLE trail DROP COLUMN at;",
        f"DROP TRIGGER audit; {AUDIT}",
        "DROP TRIGGER audit;",
        "ALTER TABLE trail RENAME TO old; ALTER TABLE old RENAME at TO x; ALTER TABLE old RENAME TO trail;",
    ],
)
@pytest.mark.parametrize("earlier", [BUMP, "SELECT 1"], ids=["pinned", "never fired"])
def test_migration(db: Connection, twin: Twin, earlier: str, migration: str, mode: str) -> None:
    db.executescript(TOUCH + AUDIT)
    db.execute(earlier)

    send(db, twin, mode, migration, WRITES)

    assert_like_sqlite(db, twin, TOUCH, AUDIT, earlier, migration, *WRITES)


@pytest.mark.parametrize("mode", MODES)
def test_audit_table_gets_a_clock(db: Connection, twin: Twin, mode: str) -> None:
    setup = f"ALTER TABLE trail DROP COLUMN at; {AUDIT}"
    migration = f"DROP TABLE trail; CREATE TABLE trail {NEW_TRAIL};"
    db.executescript(setup)

    send(db, twin, mode, migration, [BUMP])

    assert_like_sqlite(db, twin, setup, migration, BUMP)


@pytest.mark.parametrize("mode", ["autocommit", "script", "transaction"])
def test_cascade_of_a_dropped_table(db: Connection, twin: Twin, mode: str) -> None:
    db.execute("PRAGMA foreign_keys = ON")

    send(db, twin, mode, CLOCK_SHAPES["cascade"], ["DROP TABLE item"])

    assert query(db, "SELECT at FROM trail") == [(NOW_TEXT,)] * 3


@pytest.mark.parametrize("mode", ["autocommit", "one script", "one locked"])
def test_rename_of_a_table_whose_rows_get_random_values(
    db: Connection, twin: Twin, mode: str
) -> None:
    migration = "ALTER TABLE part RENAME TO x; ALTER TABLE x RENAME TO part;"
    send(db, twin, "autocommit", RANDOM_SHAPES["children"], [BUMP])

    send(db, twin, mode, migration, [BUMP])

    assert_like_sqlite(db, twin, RANDOM_SHAPES["children"], BUMP, migration, BUMP)


def test_queued_write(db: Connection, twin: Twin) -> None:
    twin.run_without_driver(AUDIT)

    db.execute(BUMP, queue=True)
    db.execute(BUMP, queue=True, wait=True)

    assert_like_sqlite(db, twin, AUDIT, BUMP, BUMP)


def test_trigger_is_unpinned_before_the_commit(db: Connection, twin: Twin) -> None:
    db.executescript(TOUCH)
    db.execute("BEGIN")
    db.execute(BUMP)

    twin.run_without_driver(f"DROP TRIGGER touch; {TOUCH}")
    db.commit()

    assert_like_sqlite(db, twin, TOUCH, BUMP)


def test_renewal_is_rolled_back_with_its_savepoint(db: Connection, twin: Twin) -> None:
    send(db, twin, "one locked", AUDIT, ["SAVEPOINT s", BUMP, "ROLLBACK TO s", BUMP])

    assert_like_sqlite(db, twin, AUDIT, BUMP)


def test_members_of_a_group_commit_have_their_own_keys(
    db: Connection, twin: Twin, connect: Connect
) -> None:
    send(db, twin, "autocommit", RANDOM_SHAPES["random default"], [BUMP, BUMP])

    run_as_group([partial(connect().execute, BUMP) for _ in range(5)])

    assert twin.seen[-1].body.count(BUMP.encode()) == 5
    assert_like_sqlite(db, twin, RANDOM_SHAPES["random default"], *[BUMP] * 7)


@pytest.mark.every_case
@pytest.mark.parametrize("mode", ["autocommit", "returning", "script", "transaction", "locked"])
def test_key_is_not_committed(db: Connection, twin: Twin, mode: str) -> None:
    """Whoever can read the key can compute the write's random values."""
    send(db, twin, mode, RANDOM_SHAPES["random default"], [BUMP])

    assert any(TRIGGER_KEY.encode() in request.body for request in twin.seen)
    assert query(db, f"SELECT n FROM {VERSIONS} WHERE name = '{TRIGGER_KEY}'") == []


@pytest.mark.parametrize("shape", ["keyword", "default", "id", "random default"])
def test_twin_notices_an_unpinned_trigger(
    db: Connection, twin: Twin, shape: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(trigger_text, "_pin", lambda *_, **__: trigger_text.PinnedTrigger())

    send(db, twin, "autocommit", SHAPES[shape], WRITES)

    assert twin.differing_tables() & set(TABLE_NAMES)
