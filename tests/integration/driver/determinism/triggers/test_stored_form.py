"""Pinning is invisible to the application, to other programs, and to other databases."""

import sqlite3
from contextlib import closing
from pathlib import Path
from unittest import mock

import apsw
import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite import Connection, IntegrityError
from pyrqlite._cli import main
from pyrqlite._plan.determinism.pinning import clock_calls, random_calls, trigger_text
from tests import ROOT
from tests.integration.driver.determinism.triggers.shapes import (
    AUDIT,
    BUMP,
    CLOCK_SHAPES,
    NOW_TEXT,
    RANDOM_SHAPES,
    TOUCH,
    send,
    trigger,
)
from tests.support.clients import Connect, query
from tests.support.meter import measure
from tests.support.plain_http import post
from tests.support.twin import Twin

TRIGGERS = "SELECT sql || ';' FROM sqlite_master WHERE type = 'trigger' ORDER BY name"


def test_reflection_dumps_and_exports_show_the_original(
    db: Connection, twin: Twin, tmp_path: Path
) -> None:
    send(db, twin, "imported autocommit", AUDIT + TOUCH, [BUMP])
    assert "_pyrqlite_time" in twin.database.execute(TRIGGERS).get[0]
    file = tmp_path / "export.db"

    assert main(["export", twin.server_url, str(file)]) == 0

    assert query(db, TRIGGERS) == [(AUDIT,), (TOUCH,)]
    with closing(pyrqlite.sqlite3.connect(twin.server_url)) as facade:
        assert {AUDIT, TOUCH} <= set(facade.iterdump())
    with closing(sqlite3.connect(file)) as plain:
        assert plain.execute(TRIGGERS).fetchall() == [(AUDIT,), (TOUCH,)]
        assert plain.execute(BUMP).rowcount == 2


def test_protocol_page_shows_the_stored_form(db: Connection, twin: Twin) -> None:
    db.executescript(TOUCH)

    page = (ROOT / "docs" / "protocol.md").read_text("utf-8")
    assert "".join(twin.database.execute(TRIGGERS).get.split()) in "".join(page.split())


@pytest.mark.parametrize(
    "ddl", [TOUCH, AUDIT, RANDOM_SHAPES["children"]], ids=["clock", "default", "random"]
)
def test_another_program_copies_a_trigger(db: Connection, twin: Twin, ddl: str) -> None:
    send(db, twin, "autocommit", ddl, [BUMP])
    name, sql = twin.database.execute(
        "SELECT name, sql FROM sqlite_schema WHERE type = 'trigger'"
    ).get

    post(twin.url, "/db/execute", [f"DROP TRIGGER {name}", sql])
    db.execute(BUMP)

    assert query(db, TRIGGERS) == [(ddl,)]
    assert not twin.differing_tables()


@pytest.mark.parametrize("mode", ["autocommit", "script", "transaction", "locked"])
def test_earlier_stored_form_is_renewed(db: Connection, twin: Twin, mode: str) -> None:
    originals = [RANDOM_SHAPES["composite key"], TOUCH]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(clock_calls, "_TIME", clock_calls._TIME.replace("[n]", "n"))
        patch.setattr(random_calls, "_KEY", random_calls._KEY.replace("[n]", "n"))
        patch.setattr(random_calls, "_J", "k->>(i+1)")
        earlier = ";".join(trigger_text.text_to_create(sql.rstrip(";")) for sql in originals)
    assert "->>" in earlier

    send(db, twin, f"imported {mode}", earlier, [BUMP])

    assert query(db, "SELECT DISTINCT at FROM item") == [(NOW_TEXT,)]
    assert query(db, "SELECT count(DISTINCT at) FROM tally") == [(2,)]
    assert query(db, TRIGGERS) == [(sql,) for sql in originals]
    assert all("[n]" in sql for sql in twin.database.execute(TRIGGERS).get)
    assert not twin.differing_tables()


def test_backup_works_in_plain_sqlite(db: Connection, twin: Twin, tmp_path: Path) -> None:
    send(db, twin, "autocommit", TOUCH + RANDOM_SHAPES["children"], [BUMP])
    file = str(tmp_path / "backup.db")

    db.admin.backup(file)

    with closing(apsw.Connection(file)) as plain:
        # SQLite before 3.38 rejects the whole file if its schema has this operator.
        assert plain.execute("SELECT name FROM sqlite_schema WHERE instr(sql, '->')").get is None
        plain.execute(BUMP)
        assert plain.execute("SELECT count(*) FROM item WHERE at > ?", [NOW_TEXT]).get == 2


def test_other_programs_get_the_nodes_time_and_random_values(db: Connection, twin: Twin) -> None:
    send(db, twin, "autocommit", TOUCH + RANDOM_SHAPES["random default"], [BUMP])
    with pytest.raises(IntegrityError):
        db.execute("UPDATE item SET n = -1")

    twin.run_without_driver(BUMP)

    assert query(db, "SELECT count(*) FROM item WHERE at > '2020'") == [(2,)]
    assert query(db, "SELECT count(DISTINCT token) FROM outbox") == [(8,)]
    assert query(db, "SELECT * FROM _pyrqlite_versions WHERE name GLOB '_pyrqlite*'") == []


@pytest.mark.parametrize("mode", ["autocommit", "one transaction"])
def test_other_programs_get_a_changed_default(db: Connection, twin: Twin, mode: str) -> None:
    send(db, twin, "autocommit", AUDIT, [BUMP])

    send(db, twin, mode, "DROP TABLE trail; CREATE TABLE trail (what, at DEFAULT 7);", [])
    twin.run_without_driver(BUMP)

    assert query(db, "SELECT DISTINCT at FROM trail") == [(7,)]


def test_other_programs_can_write_after_a_column_is_dropped(db: Connection, twin: Twin) -> None:
    send(db, twin, "autocommit", AUDIT, [BUMP, "ALTER TABLE trail DROP COLUMN at"])

    twin.run_without_driver(BUMP)

    assert query(db, "SELECT count(*) FROM trail") == [(4,)]


def test_unrelated_ddl_examines_no_trigger(db: Connection, twin: Twin) -> None:
    send(db, twin, "autocommit", AUDIT, [BUMP, BUMP])

    with mock.patch.object(trigger_text, "_pin", wraps=trigger_text._pin) as pin:
        db.execute("CREATE INDEX by_name ON item (name)")

    assert not pin.called


def test_one_write_pins_all_triggers_and_a_read_pins_none(
    db: Connection, twin: Twin, connect: Connect
) -> None:
    twin.run_without_driver(TOUCH + CLOCK_SHAPES["cascade"])
    pinned = "SELECT count(*) FROM sqlite_schema WHERE instr(sql, '_pyrqlite_time')"

    query(connect(process=1, autocommit=False), "SELECT * FROM item")
    assert twin.database.execute(pinned).get == 0

    db.execute(BUMP)
    assert twin.database.execute(pinned).get == 2


@pytest.mark.parametrize("mode", ["one script", "one transaction", "imported autocommit"])
def test_triggers_are_renewed_once(db: Connection, twin: Twin, mode: str) -> None:
    before = twin.database.pragma("schema_version")

    send(db, twin, mode, AUDIT, [f"{BUMP} WHERE id = 1"] * 20)

    assert twin.database.pragma("schema_version") - before < 8


@pytest.mark.usefixtures("fake_clock")
def test_pinned_write_is_one_request(db: Connection, twin: Twin) -> None:
    send(db, twin, "autocommit", AUDIT, [BUMP, BUMP])

    assert len(measure(lambda: db.execute(BUMP)).requests) == 1


def test_script_without_volatile_triggers_needs_no_dry_run(db: Connection) -> None:
    db.executescript(
        trigger("INSERT INTO words VALUES (new.what)", "AFTER UPDATE ON trail") + TOUCH
    )
    script = "ALTER TABLE trail ADD COLUMN x; UPDATE trail SET x = 1"

    assert measure(lambda: db.executescript(script)).entries == 1
