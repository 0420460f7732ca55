"""Comparing two SQLite files finds every difference, and reads only the rows that differ."""

import shutil
from contextlib import closing
from pathlib import Path

import apsw
import pytest

from pyrqlite.admin._import import table_checksums
from pyrqlite.admin._import.changed_rows import find_changed_rows
from pyrqlite.admin._import.table_checksums import check_tables, compare_contents
from pyrqlite.errors import OperationalError

FILL = """
WITH RECURSIVE n(i) AS (SELECT 2 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
INSERT INTO t (id, a) SELECT i, 'row ' || i FROM n
"""
KEYED = "(id INTEGER PRIMARY KEY, a)"


def run(path: str, script: str) -> None:
    with closing(apsw.Connection(path)) as database:
        database.create_collation("custom", lambda one, other: (one > other) - (one < other))
        database.execute(f"PRAGMA synchronous = OFF; {script}").fetchall()


def two_files(folder: Path, script: str, change: str) -> tuple[str, str]:
    one = str(folder / "one.db")
    other = str(folder / "other.db")
    run(one, script)
    shutil.copy(one, other)
    run(other, change)
    return one, other


@pytest.mark.parametrize(
    ("definition", "value", "change", "rowids"),
    [
        (KEYED, "1", "a = 1.0", {1}),
        (KEYED, "1", "a = '1'", {1}),
        (KEYED, "'a'", "a = x'61'", {1}),
        (KEYED, "NULL", "a = ''", {1}),
        (KEYED, "0.3", "a = 0.1 + 0.2", {1}),
        (KEYED, "CAST(x'ff' AS TEXT)", "a = CAST(x'fe' AS TEXT)", {1}),
        (KEYED, "CAST(x'610062' AS TEXT)", "a = CAST(x'610063' AS TEXT)", {1}),
        (KEYED, "hex(zeroblob(9000)) || 'a'", "a = hex(zeroblob(9000)) || 'b'", {1}),
        (KEYED, "NULL", "id = -1", {1, -1}),
        ("(id, a)", "1", "rowid = 5000", {1, 5000}),
        ("(id, a COLLATE NOCASE)", "'a'", "a = 'A'", {1}),
        ("(id, a COLLATE custom UNIQUE)", "'a'", "a = 'b'", {1}),
        ("(id, a, b AS (a || 1) STORED, c AS (a || 2))", "1", "a = 2", {1}),
        ("(id PRIMARY KEY, a) WITHOUT ROWID", "1", "a = 1.0", None),
        ("(id, a COLLATE custom PRIMARY KEY) WITHOUT ROWID", "'a'", "a = 'b'", None),
        ("(id, a, rowid, oid, _rowid_)", "1", "a = 2", None),
    ],
)
def test_one_changed_row(
    definition: str, value: str, change: str, rowids: set[int] | None, tmp_path: Path
) -> None:
    script = f"CREATE TABLE t {definition}; INSERT INTO t (id, a) VALUES (1, {value}); {FILL}"
    one, other = two_files(tmp_path, script, f"UPDATE t SET {change} WHERE id = 1")

    assert find_changed_rows(one, one, ["t"]) == {"t": frozenset()}
    assert find_changed_rows(one, other, ["t"]) == {"t": rowids}
    wanted, actual = compare_contents(one, other)
    assert wanted["t"] != actual["t"]
    assert wanted["t"].rows == actual["t"].rows == 2000


def test_negative_zero(tmp_path: Path) -> None:
    script = "CREATE TABLE t (a); INSERT INTO t VALUES (0.0), (0.0)"
    files = two_files(tmp_path, script, "UPDATE t SET a = -0.0 WHERE rowid = 2")
    assert find_changed_rows(*files, ["t"]) == {"t": frozenset({2})}


@pytest.mark.parametrize("change", ["SELECT 1", "PRAGMA page_size = 1024; VACUUM"])
def test_equal_rows_are_not_read(
    change: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = two_files(tmp_path, f"CREATE TABLE t {KEYED}; {FILL}", change)
    monkeypatch.delattr(table_checksums, "_rows")
    wanted, actual = compare_contents(*files)
    assert wanted == actual
    assert wanted["t"].rows == 1999


def test_same_pages_with_another_default(tmp_path: Path) -> None:
    script = "CREATE TABLE t (a); INSERT INTO t VALUES (1)"
    one, other = two_files(tmp_path, script, "ALTER TABLE t ADD b DEFAULT 1")
    run(one, "ALTER TABLE t ADD b DEFAULT 2")
    wanted, actual = compare_contents(one, other)
    assert wanted["t"] != actual["t"]


def test_shadow_tables_beside_a_table_named_dbstat(tmp_path: Path) -> None:
    script = (
        "CREATE TABLE dbstat (name, pageno, pgsize); CREATE VIRTUAL TABLE f USING fts5(a);"
        "INSERT INTO f VALUES ('one')"
    )
    files = two_files(tmp_path, script, "UPDATE f SET a = 'two'")
    assert find_changed_rows(*files, ["f_content", "dbstat"]) == {
        "f_content": frozenset({1}),
        "dbstat": frozenset(),
    }


def test_tables_that_must_be_read_in_full(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyrqlite.admin._import.changed_rows._MAX_ROWIDS", 100)
    script = f"CREATE TABLE dropped (a); CREATE TABLE t {KEYED}; {FILL}"
    files = two_files(tmp_path, script, "DROP TABLE dropped; UPDATE t SET a = 0")
    assert find_changed_rows(*files, ["dropped", "t"]) == {"dropped": None, "t": None}


def test_damage_after_the_first_row(tmp_path: Path) -> None:
    one, other = two_files(tmp_path, f"CREATE TABLE t {KEYED}; {FILL}", "SELECT 1")
    with open(other, "r+b") as file:
        file.seek(-4096, 2)
        file.write(b"\xff" * 4096)

    assert find_changed_rows(one, other, ["t"]) == {"t": None}
    with pytest.raises(OperationalError, match="cannot read the tables"):
        check_tables(other, every_row=True)
