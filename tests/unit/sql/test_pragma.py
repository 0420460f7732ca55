"""The driver keeps some of a connection's settings, and rejects other changes of its state."""

from contextlib import closing

import apsw
import pytest

from pyrqlite._sql.local_effects import refuse
from pyrqlite._sql.pragmas.pragma_settings import PragmaSettings
from pyrqlite._sql.statement import parse
from pyrqlite.errors import InvalidStatementError, NotSupportedError


@pytest.mark.parametrize(
    "sql",
    [
        "ATTACH 'x.db' AS x",
        "DETACH x",
        "CREATE TEMP TABLE x(a)",
        "CREATE TEMPORARY VIEW x AS SELECT 1",
        "CREATE TEMP TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END",
        "CREATE TABLE temp.x(a)",
        'CREATE TABLE IF NOT EXISTS "Temp".x(a)',
        "DROP TABLE temp.x",
        "INSERT INTO t SELECT 1 FROM t, temp.x",
        "CREATE TEMP TABLE x(a) OF TOMORROW",
        "INSERT INTO temp.x VALUES (1)",
        "UPDATE OR IGNORE temp.x SET a = 1",
        "DELETE FROM temp.x",
        "INSERT INTO t SELECT * FROM temp.x",
        "INSERT INTO t SELECT 1 FROM t JOIN [temp].x",
    ],
)
def test_refused(sql: str) -> None:
    with pytest.raises(NotSupportedError, match=r"one database|only in the client|over rqlite"):
        refuse(parse(sql))


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TABLE temp(temp)",
        "INSERT INTO main.temp SELECT temp.temp FROM t AS temp",
        "UPDATE temp SET temp = temp.temp + 1",
        "SELECT * FROM temp.sqlite_schema",
        "INSERT INTO t VALUES ('temp.x')",
        "INSERT INTO t SELECT value FROM temp.json_each('[1]')",
        "PRAGMA table_info(t)",
        "VACUUM",
        "ANALYZE t INTO 'a syntax error'",
        "VACUUM a syntax error",
    ],
)
def test_not_refused(sql: str) -> None:
    refuse(parse(sql))


def test_a_pragma_with_wrong_syntax_is_not_sent() -> None:
    with pytest.raises(InvalidStatementError, match='near "x": syntax error'):
        refuse(parse("PRAGMA user_version = 1 x"))


@pytest.mark.parametrize(
    "argument",
    ["on", "off", "fast", "extra", "0", "3", "7", "9", "-1", "0x1a", "2.5", "4294967297"],
)
def test_arguments_are_read_as_in_sqlite(argument: str) -> None:
    settings = PragmaSettings()
    settings.set_synchronous(argument)

    with closing(apsw.Connection(":memory:")) as plain:
        plain.execute(f"PRAGMA synchronous = {argument}")
        assert settings.synchronous == plain.pragma("synchronous")


@pytest.mark.parametrize(
    ("argument", "is_on"), [("fast", True), ("on", True), ("1", True), ("off", False)]
)
def test_every_secure_delete_mode_erases_rows(argument: str, is_on: bool) -> None:
    settings = PragmaSettings(secure_delete=not is_on)
    settings.set_secure_delete(argument)
    assert settings.secure_delete is is_on


def test_read_only_mode_protects_only_query_only() -> None:
    settings = PragmaSettings(settings=frozenset({"recursive_triggers"}))
    settings.make_read_only()

    for name in ("query_only", "recursive_triggers"):
        settings.switch(name, is_on=False)

    assert settings.settings == {"query_only"}


@pytest.mark.parametrize("argument", ["-1", "many"])
def test_invalid_argument_leaves_a_setting_alone(argument: str) -> None:
    settings = PragmaSettings(analysis_limit=5, is_exclusive=True, max_pages=9)

    settings.set_analysis_limit(argument)
    settings.set_locking_mode(argument)
    settings.set_max_page_count(argument)

    assert settings == PragmaSettings(analysis_limit=5, is_exclusive=True, max_pages=9)


@pytest.mark.parametrize(
    ("minimum", "argument", "seconds"),
    [(None, "500", 0.5), (5, "500", None), (5, "0", 0), (5, "9000", 9)],
)
def test_busy_timeout_of_a_redirected_file_has_a_minimum(
    minimum: float | None, argument: str, seconds: float | None
) -> None:
    settings = PragmaSettings(lock_timeout=1, min_busy_timeout=minimum)
    settings.set_busy_timeout(argument)
    assert settings.lock_timeout == seconds
