"""A stored 'now' reads the request's time."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from pyrqlite import Connection, IntegrityError, NotSupportedError
from pyrqlite.admin._import.standalone_file import plain_copy
from tests.integration.driver.determinism.triggers.shapes import (
    MODES,
    NOW_TEXT,
    send,
    stamp,
    trigger,
)
from tests.support.clients import query
from tests.support.twin import Twin

STORE_NOW = "UPDATE item SET due = 'NOW' WHERE id = 1"
BUMP = "UPDATE item SET n = n + 1 WHERE id = 1"
DAYS = "CREATE VIEW days AS SELECT id, name, datetime(due) AS day FROM item;"
# A new database also has format 3. In an older one, this table alone stops a driver of format 1.
FORMATS = "SELECT name FROM sqlite_schema WHERE name = '_pyrqlite_format_2'"


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(
    "time", ["new.due", "trim(due)", "(SELECT min(due) FROM item WHERE id = 1)"]
)
def test_trigger(db: Connection, twin: Twin, mode: str, time: str) -> None:
    send(db, twin, mode, stamp(f"datetime({time})"), [STORE_NOW, BUMP])

    assert query(db, "SELECT at FROM item WHERE id = 1") == [(NOW_TEXT,)]
    assert not twin.differing_tables()


@pytest.mark.parametrize("mode", ["autocommit", "script", "transaction", "one script"])
def test_view_that_a_write_reads(db: Connection, twin: Twin, mode: str) -> None:
    send(db, twin, mode, DAYS, [STORE_NOW, "INSERT INTO trail (what) SELECT day FROM days"])

    assert query(db, "SELECT what FROM trail") == [(NOW_TEXT,), ("2001-09-10 00:00:00",)]
    assert not twin.differing_tables()


COPY_DAY = "INSERT INTO trail (what) SELECT day FROM days WHERE id = 1"
VIEWS = "SELECT sql FROM sqlite_schema WHERE type = 'view'"
UNFROZEN_VIEWS = {
    "trigger": (trigger(COPY_DAY), [BUMP]),
    "nested": (
        "CREATE VIEW outer_days AS SELECT * FROM days;"
        + trigger(COPY_DAY.replace("days", "outer_days"), name="days"),
        [BUMP],
    ),
    "target": (
        trigger("INSERT INTO trail (what) VALUES (old.day)", "INSTEAD OF DELETE ON days"),
        ["DELETE FROM days WHERE id = 1"],
    ),
    "content": (
        "CREATE VIRTUAL TABLE search USING fts5(day, content=days, content_rowid=id);",
        [
            "INSERT INTO search (search) VALUES ('rebuild')",
            "INSERT INTO trail (what) SELECT day FROM search('2001 46 40')",
        ],
    ),
}


@pytest.mark.parametrize("mode", [mode for mode in MODES if mode != "returning"])
@pytest.mark.parametrize("user", UNFROZEN_VIEWS)
def test_view_that_cannot_be_frozen_is_pinned(
    db: Connection, twin: Twin, mode: str, user: str
) -> None:
    ddl, writes = UNFROZEN_VIEWS[user]

    send(db, twin, mode, DAYS + ddl, [STORE_NOW, *writes, "UPDATE item SET due = NULL"])

    assert query(db, "SELECT what FROM trail") == [(NOW_TEXT,)]
    assert (DAYS.rstrip(";"),) in query(db, VIEWS)
    assert query(db, FORMATS) == [("_pyrqlite_format_2",)]
    assert not twin.differing_tables()


@pytest.mark.parametrize("mode", ["autocommit", "transaction"])
def test_now_that_exists_only_during_the_statement(db: Connection, twin: Twin, mode: str) -> None:
    body = "UPDATE item SET due = (SELECT day FROM days WHERE id = new.id) WHERE id = new.id"
    ddl = DAYS + trigger(body, "AFTER INSERT ON item")

    send(db, twin, mode, ddl, ["INSERT INTO item (due) VALUES ('now')"])

    assert query(db, "SELECT due FROM item WHERE id = 3") == [(NOW_TEXT,)]
    assert not twin.differing_tables()


@pytest.mark.parametrize("tail", ["", " -- a note\n", " /* a note */"])
def test_pinned_view_gives_the_same_results(db: Connection, twin: Twin, tail: str) -> None:
    view = f"CREATE VIEW days AS SELECT id, date(due), name ->> 'a' AS day FROM item{tail}"
    writes = [BUMP, "UPDATE item SET n = 5 WHERE id = 2"]
    send(db, twin, "imported autocommit", f"{view};{trigger(COPY_DAY + ' AND 0')}", writes)

    cursor = db.execute('SELECT "date(due)" FROM days WHERE id = 1')

    assert cursor.fetchall() == [("2001-09-10",)]
    assert query(db, VIEWS) == [(view.strip(),)]


def test_view_that_another_program_has_replaced(db: Connection, twin: Twin) -> None:
    ddl, writes = UNFROZEN_VIEWS["content"]
    send(db, twin, "autocommit", DAYS + ddl, [STORE_NOW, writes[0]])
    twin.run_without_driver(f"DROP VIEW days; {DAYS}")

    send(db, twin, "autocommit", "SELECT 1", writes)

    assert query(db, "SELECT what FROM trail") == [(NOW_TEXT,)]


def test_pinned_view_uses_a_new_index(db: Connection, twin: Twin) -> None:
    send(db, twin, "autocommit", DAYS + trigger(COPY_DAY), [BUMP])

    db.execute("CREATE INDEX by_day ON item (datetime(due))")

    plan = query(db, "EXPLAIN QUERY PLAN SELECT id FROM days WHERE day = '2001'")
    assert "by_day" in str(plan)


def test_export_has_the_original_view(db: Connection, twin: Twin, tmp_path: Path) -> None:
    send(db, twin, "autocommit", DAYS + trigger(COPY_DAY), [BUMP])

    db.admin.backup(tmp_path / "backup.db")
    plain = plain_copy(str(tmp_path / "backup.db"))

    with closing(sqlite3.connect(plain)) as exported:
        assert exported.execute(VIEWS).fetchall() == [(DAYS.rstrip(";"),)]


def test_view_that_cannot_be_created_again_is_refused(db: Connection, twin: Twin) -> None:
    twin.run_without_driver(f"{DAYS.rstrip(';')} /* not closed")
    db.execute(trigger(COPY_DAY))

    with pytest.raises(NotSupportedError, match="view days"):
        db.execute(BUMP)


INDEXED = "CREATE TABLE daily (at, n); CREATE UNIQUE INDEX by_day ON daily (date(at));"


@pytest.mark.parametrize(
    "body",
    [
        "INSERT INTO daily VALUES (new.due, 1) ON CONFLICT (date(at)) DO UPDATE SET n = n + 1",
        "UPDATE daily SET n = 0 WHERE date(at) = '2001-09-10'",
        "UPDATE part SET at = (SELECT n FROM daily AS d WHERE date(d.at) = '2001-09-10')",
        "UPDATE part SET at = datetime(new.n, 'unixepoch')",
        "UPDATE part SET at = CURRENT_TIMESTAMP",
    ],
)
def test_database_keeps_format_1(db: Connection, twin: Twin, body: str) -> None:
    send(db, twin, "autocommit", INDEXED + trigger(body), [BUMP, BUMP])

    assert query(db, FORMATS) == []


@pytest.mark.parametrize(
    "body",
    [
        "UPDATE daily SET n = 0 WHERE date(at) = date(new.at)",
        "UPDATE daily SET n = (SELECT count(*) FROM part WHERE date(at) > '2')",
        "UPDATE part SET item = 1 WHERE date(at) = '2001-09-10'",
    ],
)
def test_same_call_on_another_table_is_pinned(db: Connection, twin: Twin, body: str) -> None:
    send(db, twin, "autocommit", INDEXED + trigger(body), [BUMP])

    assert query(db, FORMATS) == [("_pyrqlite_format_2",)]


# As format 1 stores a trigger that reads both the clock and a stored time.
FORMAT_1 = (
    "CREATE TRIGGER touch AFTER UPDATE OF n ON item BEGIN UPDATE item SET"
    " at = datetime(new.due), name = /*pyrqlite*/coalesce(datetime((SELECT"
    " strftime('%Y-%m-%d %H:%M:%fZ', [n] / 1000 / 1e3, 'unixepoch') FROM _pyrqlite_versions"
    " WHERE name = '_pyrqlite_time')), /*pyrqlite*/CURRENT_TIMESTAMP/*pyrqlite*/)/*pyrqlite*/"
    " WHERE id = new.id; END"
)
ORIGINAL = (
    "CREATE TRIGGER touch AFTER UPDATE OF n ON item BEGIN UPDATE item SET"
    " at = datetime(new.due), name = CURRENT_TIMESTAMP WHERE id = new.id; END"
)


@pytest.mark.parametrize("mode", ["autocommit", "script", "transaction", "locked"])
def test_migration_from_format_1(db: Connection, twin: Twin, mode: str) -> None:
    send(db, twin, f"imported {mode}", FORMAT_1, [STORE_NOW, "DELETE FROM part"])
    assert query(db, FORMATS) == []  # no write has fired the trigger

    send(db, twin, mode, "SELECT 1", [BUMP])

    assert query(db, FORMATS) == [("_pyrqlite_format_2",)]
    assert query(db, "SELECT id, name, at FROM item") == [(1, NOW_TEXT, NOW_TEXT), (2, "b", None)]
    assert query(db, "SELECT sql FROM sqlite_schema WHERE name = 'touch'") == [(ORIGINAL,)]
    assert not twin.differing_tables()


def test_failed_write_does_not_migrate(db: Connection, twin: Twin) -> None:
    twin.run_without_driver(FORMAT_1)

    with pytest.raises(IntegrityError):
        db.execute("UPDATE item SET n = -1")

    assert query(db, FORMATS) == []
