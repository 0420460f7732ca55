"""Detection of truncated SQL scripts."""

import sqlite3
import tracemalloc
from pathlib import Path

import apsw
import pytest

from pyrqlite._plan.determinism.script_definitions import ScriptDefinitions
from pyrqlite._sql.schema import Schema
from pyrqlite.admin._sql_files.script_digest import unfold
from pyrqlite.admin._sql_files.script_file import check_ending, parse_script
from pyrqlite.admin._sql_files.script_indexes import IndexGuards
from pyrqlite.admin._sql_files.script_reader import read_commands
from pyrqlite.admin._sql_files.script_request import pack
from pyrqlite.admin._sql_files.script_syntax import check_syntax
from pyrqlite.errors import InvalidStatementError, ProgrammingError

TRIGGER = (
    "CREATE TRIGGER r AFTER INSERT ON t BEGIN INSERT INTO t VALUES (';'); DELETE FROM t; END;\n"
)


def check(tmp_path: Path, text: str | bytes) -> bool:
    file = tmp_path / "script.sql"
    file.write_bytes(text if isinstance(text, bytes) else text.encode())
    return check_file(file)


def check_file(file: Path) -> bool:
    with file.open("rb") as opened:
        script = parse_script(read_commands(opened, "script.sql"))
    check_ending(script)
    return script.is_one_transaction


@pytest.mark.parametrize(
    "text",
    [
        "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCREATE TABLE t (a);\nCOMMIT;\n",
        "BEGIN; INSERT INTO t VALUES ('BEGIN; it''s'), (\"x;\"), ([y;]), (`z;`); END",
        "begin immediate;\ncommit transaction ; -- it's the end",
        f"BEGIN;{TRIGGER}COMMIT;",
        "/* it's */ BEGIN /* ; */; -- don't\nSELECT 5 - 3 / 2 ; COMMIT; /* open",
        "SAVEPOINT s; INSERT INTO t VALUES (1); RELEASE s;",
        "BEGIN; SAVEPOINT s; ROLLBACK TRANSACTION TO s; RELEASE s; COMMIT;",
        "\ufeffBEGIN; COMMIT;",
    ],
)
def test_one_transaction(tmp_path: Path, text: str) -> None:
    assert check(tmp_path, text) is True


@pytest.mark.parametrize(
    "text",
    [
        "CREATE TABLE t (a)",
        "CREATE TABLE t (a); INSERT INTO t VALUES (';')",
        "BEGIN; COMMIT; INSERT INTO t VALUES (1)",
        "BEGIN; COMMIT; SELECT InitSpatialMetadata()",
        "BEGIN; COMMIT; BEGIN; COMMIT;",
        TRIGGER,
        " \n",
        "-- nothing",
    ],
)
def test_not_a_single_transaction(tmp_path: Path, text: str) -> None:
    assert check(tmp_path, text) is False


@pytest.mark.parametrize(
    "text",
    [
        "BEGIN",
        "BEGIN; CREATE TABLE t (a);",
        "BEGIN; INSERT INTO t VALUES ('COMMIT;')",
        f"BEGIN; {TRIGGER}",
        "BEGIN; SAVEPOINT s; RELEASE s;",
        "SAVEPOINT s; ROLLBACK TO s;",
        "SAVEPOINT s; SAVEPOINT t; RELEASE t;",
        "BEGIN; -- COMMIT;",
        "BEGIN; /* COMMIT;",
    ],
)
def test_open_transactions(tmp_path: Path, text: str) -> None:
    with pytest.raises(ProgrammingError, match="does not end it"):
        check(tmp_path, text)


@pytest.mark.parametrize(
    "text",
    [
        "INSERT INTO t VALUES ('it",
        "INSERT INTO t VALUES (1)'it",
        'BEGIN; SELECT "x; COMMIT;',
        "'",
        ";'",
        "SELECT [a; END;",
    ],
)
def test_unterminated_quotes(tmp_path: Path, text: str) -> None:
    with pytest.raises(ProgrammingError, match="unterminated"):
        check(tmp_path, text)


@pytest.mark.parametrize("text", [b"SELECT 1;\0", b"SELECT '\xff';"])
def test_binary_input(tmp_path: Path, text: bytes) -> None:
    with pytest.raises(ProgrammingError, match="neither a SQLite file nor SQL"):
        check(tmp_path, text)


def test_every_truncation_of_a_dump_is_detected(tmp_path: Path) -> None:
    database = sqlite3.connect(":memory:")
    database.executescript(
        f"CREATE TABLE t (a); INSERT INTO t VALUES ('x;''y'), ('COMMIT;'); {TRIGGER}"
    )
    dump = "\n".join(database.iterdump())
    database.close()
    assert dump.endswith("COMMIT;")
    assert check(tmp_path, dump)
    begun = dump.index("BEGIN TRANSACTION") + len("BEGIN")
    for end in range(begun, len(dump) - len("COMMIT;") + 1):
        with pytest.raises(ProgrammingError, match=r"unterminated|does not end it"):
            check(tmp_path, dump[:end])


@pytest.mark.own_process
@pytest.mark.slow
def test_memory_is_bounded_for_large_statements(tmp_path: Path) -> None:
    rows = b",".join([b"('it''s')"] * 300_000)
    file = tmp_path / "script.sql"
    file.write_bytes(b"BEGIN; INSERT INTO t VALUES " + rows + b"; -- end;\nCOMMIT;")
    size = file.stat().st_size
    tracemalloc.start()
    try:
        assert check_file(file)
        maximum = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert maximum < 3 * size


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO main.star VALUES ({0}, 'a' || char(10), TRUE)",
        "INSERT INTO star VALUES ({0}, date('now')) ON CONFLICT DO NOTHING",
        "INSERT INTO planet VALUES ({0}, (SELECT id FROM star WHERE name = 's{0}'))",
        "INSERT INTO star VALUES ({0}); INSERT INTO planet VALUES ({0}); DELETE FROM t WHERE a = {0}",
    ],
)
def test_similar_statements_need_few_steps(sql: str) -> None:
    lines = [f"{sql.format(number)};\n".encode() for number in range(2500)]
    commands = list(read_commands(lines, "dump.sql"))

    steps = parse_script(commands).steps

    assert len(steps) <= 4
    assert [step.command for step in unfold(steps)] == commands
    assert all(
        step.command.text[:14] == step.statement.text[:14].encode() for step in unfold(steps)
    )


def test_own_rows_are_left_out_among_other_rows() -> None:
    row = b"INSERT INTO _pyrqlite_slots VALUES (1); INSERT INTO star VALUES (1);\n"
    lines = [b"CREATE TABLE _pyrqlite_slots (slot);\n", *[row] * 5]

    steps = unfold(parse_script(read_commands(lines, "dump.sql")).steps)

    assert [step.command.text for step in steps] == [b"INSERT INTO star VALUES (1)"] * 5


def test_merged_inserts_stay_short() -> None:
    steps = parse_script(read_commands([b"INSERT INTO star VALUES (1);\n"] * 5000, "dump")).steps

    guards = IndexGuards(ScriptDefinitions(Schema()))
    assert max(len(chunk.steps) for chunk in pack(steps, guards, merges_rows=True)) < 2000


def test_syntax_error_after_an_unknown_table() -> None:
    trigger = b"CREATE TRIGGER t AFTER INSERT ON star BEGIN SELEC 1; END;"

    with pytest.raises(InvalidStatementError, match="line 1"):
        check_syntax(parse_script(read_commands([trigger], "script.sql")))


def test_syntax_check_applies_no_pragma() -> None:
    limit = apsw.soft_heap_limit(-1)

    check_syntax(parse_script(read_commands([b"PRAGMA soft_heap_limit = 9876543210"], "file")))

    assert apsw.soft_heap_limit(limit) == limit


def test_unterminated_comments_take_linear_time(tmp_path: Path) -> None:
    assert check(tmp_path, "SELECT 1 " + "/* " * 200_000) is False
