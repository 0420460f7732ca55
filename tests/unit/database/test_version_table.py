"""The version table's SQL, run on the standard library's SQLite."""

import sqlite3
from collections.abc import Collection, Mapping
from functools import partial
from itertools import count

import pytest

from pyrqlite._database.system_tables import version_table
from pyrqlite._database.system_tables.version_table import (
    Clock,
    changed_ranges,
    is_conflict,
)
from pyrqlite._plan.conflicts.conflict_ranges import WRITES_ALL, ConflictRange
from pyrqlite._protocol.messages import WireResult, WireStatement
from tests.support.sqlite_oracle import Database, Sql


@pytest.fixture
def database() -> Database:
    return Database("CREATE TABLE t(id INTEGER PRIMARY KEY)")


def check_and_record(
    written: Collection[ConflictRange],
    asserted: Mapping[ConflictRange, int],
    now: int,
    inserted: str | None = None,
    *,
    waits: bool = True,
) -> WireStatement:
    assertion = version_table.encode_assertion(asserted, waits=waits)
    return version_table.version_bump(written, assertion, now, inserted)


def times(database: Database) -> dict[str, int]:
    return dict(database.fetch("SELECT name, n FROM _pyrqlite_versions WHERE name != '+'"))


def test_each_write_moves_the_clock(database: Database) -> None:
    database.fetch(check_and_record({ConflictRange("a*"), ConflictRange("a:1")}, {}, 0))
    database.fetch(check_and_record({ConflictRange("a*"), ConflictRange("b*")}, {}, 0))
    assert times(database) == {"": 2, "a*": 2, "a:1": 1, "b*": 2}


@pytest.mark.parametrize("start", [-1, version_table.COUNT_MODULUS - 2])
def test_lone_and_grouped_writes_are_counted(database: Database, start: int) -> None:
    if start >= 0:  # -1 stands for a missing row
        database.fetch(["INSERT INTO _pyrqlite_versions VALUES ('+', ?)", start])
    lone = check_and_record({ConflictRange("a*")}, {}, 123_456_789)
    store_token, member = version_table.group_token()
    for statement in (lone, store_token, member, member, lone):
        database.fetch(statement)
    [(counted,)] = database.fetch(f"SELECT {version_table.WRITE_COUNT}")
    assert counted == (start + 4) % version_table.COUNT_MODULUS
    assert version_table.nodes_with_fewer_writes({"a": counted, "b": start, "c": counted}) == ["b"]


def test_clock_advances_to_the_known_version(database: Database) -> None:
    database.fetch(check_and_record({ConflictRange("a*")}, {}, 7))
    database.fetch(check_and_record({ConflictRange("b*")}, {}, 3))
    assert times(database) == {"": 8, "a*": 7, "b*": 8}


def test_only_newer_versions_conflict(database: Database) -> None:
    database.fetch(check_and_record({ConflictRange("a*"), ConflictRange("a:1")}, {}, 5))
    before = times(database)
    with pytest.raises(sqlite3.OperationalError) as caught:
        database.fetch(
            check_and_record(
                {ConflictRange("b*")},
                {ConflictRange("a*"): 5, ConflictRange("a:1"): 4, ConflictRange("c*"): 0},
                9,
            )
        )
    assert is_conflict(str(caught.value))
    assert times(database) == before
    assert database.fetch(changed_ranges(4, [ConflictRange("a:1"), ConflictRange("c*")])) == [
        ("a:1", 5)
    ]
    assert database.fetch(changed_ranges(5, [ConflictRange("a*")])) == []
    # A node that has missed writes has older versions, so it reports no conflict.
    database.fetch(
        check_and_record(
            {ConflictRange("b*")},
            {ConflictRange("a*"): 5, ConflictRange("a:1"): 99, ConflictRange("c*"): 0},
            9,
        )
    )
    assert times(database) == {"": 9, "a*": 5, "a:1": 5, "b*": 9}


@pytest.mark.parametrize("table", ["='", "=", "$.a", "$", 'a"b\\', "é\U0001f600", "a'", "\n"])
def test_any_name_of_a_table(database: Database, table: str) -> None:
    database.fetch(check_and_record({ConflictRange(f"{table}*")}, {}, 5, table))
    assert times(database)[f"{table}*"] == 5
    database.fetch(check_and_record((), {ConflictRange(f"{table}*"): 5}, 6))
    with pytest.raises(sqlite3.OperationalError) as caught:
        database.fetch(check_and_record((), {ConflictRange(f"{table}*"): 4}, 7))
    assert is_conflict(str(caught.value))
    assert database.fetch(changed_ranges(4, [ConflictRange(f"{table}*")])) == [(f"{table}*", 5)]


def test_writes_wait_while_the_lock_counter_is_closed(database: Database) -> None:
    database.fetch(
        ["REPLACE INTO _pyrqlite_versions VALUES (?, 1)", str(version_table.LOCK_COUNTER)]
    )
    for seen in ({}, {ConflictRange("a*"): 9}):
        with pytest.raises(sqlite3.OperationalError) as caught:
            database.fetch(check_and_record({ConflictRange("b*")}, seen, 1 << 60))
        assert version_table.is_locked(str(caught.value))
        assert not is_conflict(str(caught.value))
    database.fetch(
        check_and_record({ConflictRange("its own")}, {ConflictRange("a*"): 9}, 8, waits=False)
    )
    database.fetch(
        ["REPLACE INTO _pyrqlite_versions VALUES (?, 0)", str(version_table.LOCK_COUNTER)]
    )
    database.fetch(check_and_record({ConflictRange("b*")}, {}, 9))
    assert times(database)["b*"] == 9


def test_watermarked_version_bump_is_not_a_restore(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = Clock()
    monkeypatch.setattr(clock, "next", partial(next, count(1000, 1000)))
    for _ in range(2):
        for statement in version_table.watermark_and_record(clock, {ConflictRange("a*")}):
            database.fetch(statement)
        clock.record(times(database)["a*"])
    assert times(database)["a*"] == 3000
    assert times(database)[WRITES_ALL] < 1000


def test_other_errors_are_no_conflicts() -> None:
    assert not is_conflict(None)
    assert not is_conflict("no such table: t")


def test_generated_rowid_gets_a_version_bump(database: Database) -> None:
    for key in (1030, -3):
        database.fetch(f"INSERT INTO t VALUES ({key})")
        database.fetch(check_and_record({ConflictRange("t*")}, {}, 0, "t"))
    assert times(database) == {"": 2, "t*": 2, "t:6": 1, f"t:{-3 & 1023}": 2}


def test_the_lock_is_taken_by_a_write_that_changes_nothing(database: Database) -> None:
    database.fetch(check_and_record({ConflictRange("a*")}, {}, 0))
    assert database.show(Sql(version_table.TAKE_LOCK)).changed == 0
    assert times(database) == {"": 1, "a*": 1}


def test_the_clock_remembers_the_latest_time(database: Database) -> None:
    clock = Clock()
    for known in (None, 6, 2):
        if known is not None:
            database.connection.execute("DELETE FROM _pyrqlite_versions")
            database.fetch(check_and_record({ConflictRange("a*")}, {}, known))
        [row] = database.fetch(version_table.CLOCK)
        wire_result = WireResult(["n", "schema_version"], ["", ""], [list(row)], None, 0, None)
        assert clock.read(wire_result) == (known or 0)
    assert clock.latest == 6
    missing = WireResult(None, [], [], None, 0, "no such table: _pyrqlite_versions")
    assert clock.read(missing) == 0
