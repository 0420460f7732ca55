"""A trigger that fires itself is accepted only if SQLite's result needs no recursion."""

from contextlib import closing
from typing import Any

import apsw
import pytest

from pyrqlite import NotSupportedError
from pyrqlite._plan.effects.pragma_effects import RECURSION, refuse_recursive_drop
from pyrqlite._plan.effects.trigger_recursion import recursive_trigger
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import NEWER, schema_from, schema_of

TABLES = """
CREATE TABLE note (id INTEGER PRIMARY KEY, title, slug, n, loud AS (upper(slug)));
INSERT INTO note VALUES (1, 'A', 'a', 0), (2, 'B', 'b', 0);
CREATE TABLE log (what);
"""
AUDIT = "CREATE TRIGGER audit AFTER UPDATE ON note BEGIN INSERT INTO log VALUES (new.slug); END"
WRITE = "UPDATE note SET title = 'C', slug = 'x' WHERE id = 1"
OWN = "WHERE id = new.id"

# (WHEN, the trigger's UPDATE, another trigger)
HARMLESS = [
    ("new.n = old.n", f"n = old.n + 1 {OWN}", AUDIT),
    ("new.n IS old.n OR new.n IS NULL", "n = 7 WHERE rowid = old.rowid", AUDIT),
    ("new.slug <> lower(new.title)", f"slug = lower(new.title) {OWN}", AUDIT),
    ("old.title != new.title AND new.n < 9", f"n = n + 1 {OWN}", AUDIT),
    ("new.slug <> old.slug", f"slug = lower(new.title) {OWN}", ""),
]
RECURSIVE = [
    ("new.n < 3", f"n = n + 1 {OWN}", ""),
    ("new.slug <> old.slug", f"slug = lower(new.title) {OWN}", AUDIT),
    ("new.title <> old.title OR new.n < 3", f"n = n + 1 {OWN}", ""),
    ("new.loud <> old.loud", f"slug = 'y', n = n + 1 {OWN}", ""),
    ("new.n = old.n", f"n = length(slug) - 1, slug = slug || '!' {OWN}", ""),
]


def script_for(when: str, update: str, other: str) -> str:
    stamp = f"CREATE TRIGGER stamp AFTER UPDATE ON note WHEN {when}"
    return f"{TABLES} {stamp} BEGIN UPDATE note SET {update}; END; {other}"


def rows_after_write(script: str, setting: str) -> Any:
    with closing(apsw.Connection("")) as database:
        database.execute(f"{script}; PRAGMA recursive_triggers = {setting}; {WRITE}")
        return database.execute("SELECT * FROM note; SELECT * FROM log").fetchall()


def refused_trigger(script: str) -> str | None:
    with closing(apsw.Connection("")) as database:
        database.execute(script)
        return recursive_trigger(parse(WRITE), schema_of(database))


@pytest.mark.every_case
@pytest.mark.parametrize("parts", HARMLESS)
def test_stamp_is_accepted(parts: tuple[str, str, str]) -> None:
    script = script_for(*parts)
    assert rows_after_write(script, "ON") == rows_after_write(script, "OFF")
    assert refused_trigger(script) is None


@pytest.mark.every_case
@pytest.mark.parametrize("parts", RECURSIVE)
def test_trigger_whose_second_run_matters_is_refused(parts: tuple[str, str, str]) -> None:
    script = script_for(*parts)
    assert rows_after_write(script, "ON") != rows_after_write(script, "OFF")
    assert refused_trigger(script) == "stamp"


@pytest.mark.every_case
@pytest.mark.parametrize("where", ["new.id = old.id", "note.id = id", "title = new.title", "1"])
def test_update_of_other_rows_is_refused(where: str) -> None:
    assert refused_trigger(script_for("new.n = old.n", f"n = 7 WHERE {where}", "")) == "stamp"


@pytest.mark.every_case
@pytest.mark.parametrize(
    "when",
    [
        "new.n",
        "true",
        "new.title IN ('A', 'C')",
        "new.n = old.n OR EXISTS (SELECT 1 FROM log)",
        "new.n IN log",
    ],
)
def test_condition_that_is_no_comparison(when: str) -> None:
    expected = "stamp" if "log" in when else None

    assert refused_trigger(script_for(when, f"n = 7 {OWN}", AUDIT)) == expected


@pytest.mark.every_case
@pytest.mark.parametrize("when", ["new.title <> old.slug", "new.title <> new.title"])
def test_comparison_that_requires_no_change_is_refused(when: str) -> None:
    assert refused_trigger(script_for(when, f"n = n + 1 {OWN}", "")) == "stamp"


@pytest.mark.every_case
@pytest.mark.parametrize(
    "update",
    [
        "n = 7 WHERE id = new.n",
        f"n = 7, id = 9 {OWN}",
        f"n = (SELECT count(*) FROM log) {OWN}",
        f"n = what FROM log {OWN}",
        f"n = new.title IN log {OWN}",
    ],
)
def test_update_that_is_no_stamp_is_refused(update: str) -> None:
    assert refused_trigger(script_for("new.n = old.n", update, "")) == "stamp"


@pytest.mark.every_case
@pytest.mark.parametrize(
    "other",
    [
        "CREATE TRIGGER echo AFTER UPDATE OF n ON note BEGIN UPDATE note SET n = 1; END",
        """CREATE UNIQUE INDEX by_n ON note (n, id);
           CREATE TABLE link (n, id, FOREIGN KEY (n, id) REFERENCES note (n, id) ON UPDATE CASCADE);
           PRAGMA foreign_keys = ON""",
    ],
    ids=["trigger", "foreign key"],
)
def test_stamp_with_further_effects_is_refused(other: str) -> None:
    assert refused_trigger(script_for("new.n = old.n", f"n = 7 {OWN}", other)) == "stamp"


def test_table_without_a_key_has_no_stamp():
    script = script_for("new.n = old.n", "n = 7 WHERE title = new.title", "")

    assert refused_trigger(script.replace(" PRIMARY KEY", "")) == "stamp"


def test_stamp_with_unknown_syntax_is_refused():
    schema = schema_from(script_for(f"new.n = old.n {NEWER}", f"n = 7 {OWN}", ""))

    assert recursive_trigger(parse(WRITE), schema) == "stamp"


def test_drop_whose_cascade_replaces_a_row_with_a_trigger_is_refused():
    schema = schema_from(f"""{TABLES}
        PRAGMA foreign_keys = ON;
        CREATE TABLE folder (id INTEGER PRIMARY KEY);
        CREATE TABLE page (folder REFERENCES folder ON DELETE CASCADE);
        CREATE TRIGGER noted AFTER DELETE ON page BEGIN REPLACE INTO note (id) VALUES (1); END;
        CREATE TRIGGER gone AFTER DELETE ON note BEGIN INSERT INTO log VALUES (old.id); END;
    """)

    with pytest.raises(NotSupportedError, match="dropping table folder"):
        refuse_recursive_drop(parse("DROP TABLE folder"), schema, {RECURSION})
