"""Planning a write's effect on the change counters."""

import apsw
import pytest

from pyrqlite._plan.effects.change_counters import changing_call, plan_counts
from pyrqlite._plan.plan import WritePlan
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import schema_from, schema_of


@pytest.mark.parametrize(
    ("column", "may_cascade"),
    [("code UNIQUE ON CONFLICT REPLACE", True), ("replaced_by UNIQUE", False)],
)
def test_only_the_keyword_replace_lets_an_insert_cascade(column: str, may_cascade: bool) -> None:
    database = apsw.Connection(":memory:")
    database.execute(f"""
        PRAGMA foreign_keys = ON;
        CREATE TABLE part (id INTEGER PRIMARY KEY, {column});
        CREATE TABLE stock (part REFERENCES part ON DELETE CASCADE);
    """)
    counts = plan_counts(parse("INSERT INTO part VALUES (1, 2)"), schema_of(database))
    assert counts.has_side_effects is may_cascade


@pytest.mark.parametrize(
    ("sql", "set_count", "changing"),
    [
        ("INSERT INTO log VALUES (last_insert_rowid()) RETURNING n", 1, None),
        ("INSERT INTO log VALUES (1) RETURNING last_insert_rowid()", 1, "last_insert_rowid"),
        ("INSERT INTO log VALUES (changes())", 2, "changes"),
        ("INSERT INTO log VALUES (date())", 2, None),
    ],
)
def test_counter_that_changes_during_a_write(sql, set_count, changing):
    plan = WritePlan(parse(sql), schema_from("CREATE TABLE log (n)"))

    assert changing_call(plan.statement, plan.calls, plan.counts, set_count) == changing
