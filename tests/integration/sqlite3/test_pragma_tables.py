"""A `pragma_*` table has the same rows as its PRAGMA."""

from operator import methodcaller

from pyrqlite import sqlite3
from tests.support.clients import query
from tests.support.io_modes import IOMode
from tests.support.meter import measure
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import Compare

SETTINGS = {
    "analysis_limit": 9,
    "busy_timeout": 77,
    "foreign_keys": 1,
    "legacy_alter_table": 1,
    "locking_mode": "EXCLUSIVE",
    "recursive_triggers": 1,
    "synchronous": 1,
    "trusted_schema": 0,
    "query_only": 1,
}


def test_settings(compare: Compare) -> None:
    compare(methodcaller("execute", "CREATE TEMP TABLE mine AS SELECT 1 AS n"))
    for name, value in SETTINGS.items():
        compare(methodcaller("execute", f"PRAGMA {name} = {value}"))
        compare(methodcaller("execute", f"SELECT * FROM pragma_{name}"))
        compare(methodcaller("execute", f"SELECT ?, p.*, n FROM PRAGMA_{name}() p, mine", [5]))


def test_other_ways_to_read_a_table(compare: Compare) -> None:
    setup = """
        PRAGMA busy_timeout = 77; PRAGMA synchronous = 1;
        CREATE VIEW shown AS SELECT * FROM pragma_busy_timeout, pragma_synchronous('main');
        ATTACH ':memory:' AS scratch; PRAGMA scratch.synchronous = 0;
        CREATE VIEW scratch.own AS SELECT * FROM pragma_synchronous, pragma_locking_mode
    """
    compare(methodcaller("executescript", setup))
    compare(methodcaller("execute", "SELECT *, ? FROM pragma_synchronous(?)", [5, "scratch"]))
    for sql in (
        "SELECT * FROM pragma_synchronous('main')",
        "SELECT * FROM pragma_synchronous(NULL)",
        "SELECT * FROM pragma_busy_timeout('main')",
        "SELECT 77 IN pragma_busy_timeout, 77 NOT IN main.pragma_busy_timeout()",
        "WITH pragma_foreign_keys(n) AS (VALUES (5)) SELECT * FROM pragma_foreign_keys",
        "SELECT * FROM own",
        "PRAGMA synchronous = 3",
        "SELECT * FROM own",
        "SELECT * FROM shown",
        "INSERT INTO log SELECT * FROM pragma_busy_timeout RETURNING what",
        "SELECT * FROM shown, log",
        "CREATE TABLE pragma_query_only AS SELECT * FROM pragma_synchronous",
        "SELECT * FROM pragma_query_only",
    ):
        compare(methodcaller("execute", sql))


def test_the_drivers_own_interfaces(server: RunningServer, io_mode: IOMode) -> None:
    connection = io_mode.connect(server.url)
    connection.execute("PRAGMA busy_timeout = 77")
    assert query(connection, "SELECT (SELECT timeout FROM pragma_busy_timeout) + ?", 1) == [(78,)]
    assert list(connection.cursor().stream("SELECT * FROM pragma_busy_timeout")) == [(77,)]
    connection.close()


def test_a_sound_index_is_not_reported_as_damaged(connection: sqlite3.Connection) -> None:
    for number in range(10):
        query(connection, "SELECT * FROM search('word')")
        with connection:
            connection.execute("INSERT INTO search VALUES (?)", [f"word {number}"])
        checks = "SELECT * FROM pragma_quick_check, pragma_integrity_check('search')"
        assert query(connection, checks) == [("ok", "ok")]


def test_python_functions_are_listed(compare: Compare) -> None:
    compare(methodcaller("create_function", "words", 1, len, deterministic=True))
    compare(methodcaller("create_aggregate", "gather", -1, list))
    compare(methodcaller("create_collation", "gather", max))

    listed = "SELECT * FROM pragma_function_list WHERE name IN ('words', 'gather') ORDER BY 1"
    compare(methodcaller("execute", listed))
    compare(lambda db: [row for row in db.execute("PRAGMA function_list") if row[0] == "words"])


def test_view_shows_a_setting_that_is_text(compare: Compare) -> None:
    compare(methodcaller("execute", "CREATE VIEW shown AS SELECT * FROM pragma_locking_mode"))

    assert compare(methodcaller("execute", "SELECT * FROM shown"))[1] == [("normal",)]


def test_temporary_table_hides_a_pragma(compare: Compare) -> None:
    compare(methodcaller("execute", "CREATE TEMP TABLE pragma_busy_timeout AS SELECT 5 AS n"))

    assert compare(methodcaller("execute", "SELECT * FROM pragma_busy_timeout"))[1] == [(5,)]


def test_argument_limits_the_reported_problems(connection: sqlite3.Connection) -> None:
    damage = """
        CREATE VIRTUAL TABLE other USING fts5(name); INSERT INTO other VALUES ('tea');
        CREATE VIRTUAL TABLE third USING fts5(name); INSERT INTO third VALUES ('tea');
        UPDATE other_content SET c0 = 'changed'; UPDATE third_content SET c0 = 'changed'
    """
    connection.executescript(damage)

    assert len(query(connection, "SELECT * FROM pragma_integrity_check")) == 2
    assert len(query(connection, "SELECT * FROM pragma_integrity_check(1)")) == 1


def test_server_filters_its_own_list_of_functions(connection: sqlite3.Connection) -> None:
    sql = "SELECT name FROM pragma_function_list WHERE name = 'abs'"
    query(connection, sql)

    assert measure(lambda: query(connection, sql)).bytes < 3000
