"""With `trusted_schema` off, only the application's own SQL may use what is not innocuous."""

import sqlite3 as standard
from collections.abc import Callable
from contextlib import closing
from functools import partial
from operator import methodcaller
from typing import Any

import pytest

from pyrqlite import sqlite3
from pyrqlite._client_objects.connection_sandbox import ConnectionSandbox
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import Compare

OFF = "PRAGMA trusted_schema = OFF"
VIEW = "CREATE VIEW loud AS SELECT id, shout(name) AS name FROM customer"
READ_VIEW = "SELECT * FROM loud ORDER BY id"
UNSAFE = ("OperationalError", "unsafe use of shout()")

Run = Callable[[str], Any]


def set_option(option: int, is_on: bool, connection: Any) -> Any:
    connection.setconfig(option, is_on)
    return connection.getconfig(option), connection.in_transaction


@pytest.fixture
def run(compare: Compare) -> Run:
    """Run SQL on SQLite and the driver, which both have a view that calls a Python function."""
    compare(methodcaller("execute", VIEW))
    compare(methodcaller("create_function", "shout", 1, str.upper, deterministic=True))
    return lambda sql: compare(methodcaller("execute", sql))


def test_the_pragma_turns_trust_off_and_on(run: Run) -> None:
    for value in ("ON", "OFF", "1", "'no'", "true", "0"):
        run(f"PRAGMA trusted_schema = {value}")
        run("PRAGMA trusted_schema")
        run(READ_VIEW)


def test_setconfig_turns_trust_off_and_on(run: Run, compare: Compare) -> None:
    option = standard.SQLITE_DBCONFIG_TRUSTED_SCHEMA
    run("DELETE FROM log")
    for is_on in (True, False, True):
        compare(partial(set_option, option, is_on))
        run("PRAGMA trusted_schema")
        assert (run(READ_VIEW) != UNSAFE) == is_on


def test_no_statement_calls_a_function_through_a_view(run: Run, compare: Compare) -> None:
    assert compare(methodcaller("executescript", f"{OFF}; {READ_VIEW}")) == UNSAFE

    for sql in (
        "SELECT shout(name) FROM loud WHERE id = '9d'",
        "INSERT INTO log SELECT name FROM loud",
        "UPDATE customer SET secret = (SELECT max(name) FROM loud)",
        "DELETE FROM customer WHERE name IN (SELECT name FROM loud)",
        f"CREATE TEMP TABLE copy AS {READ_VIEW}",
    ):
        assert run(sql) == UNSAFE


def test_the_application_can_still_call_its_functions(run: Run) -> None:
    for sql in (
        OFF,
        "SELECT shout(name) FROM named ORDER BY 1",
        "SELECT shout(name) FROM search WHERE search MATCH shout('ann')",
        "INSERT INTO log VALUES (shout('eve'))",
        "UPDATE customer SET secret = shout(name)",
        "CREATE TEMP VIEW own AS SELECT shout(secret) FROM customer",
        "SELECT * FROM own ORDER BY 1",
    ):
        assert run(sql)[0] != "OperationalError"


@pytest.mark.parametrize(
    ("definition", "sql"),
    [
        ("TABLE t (a, b AS (upper(a))); INSERT INTO t VALUES ('x')", "SELECT b FROM t"),
        ("TABLE t (a CHECK (upper(a) <> ''))", "INSERT INTO t VALUES ('x')"),
        ("TABLE t (a, b DEFAULT (upper('x')))", "INSERT INTO t (a) VALUES ('x')"),
        ("INDEX i ON log (upper(what))", "INSERT INTO log VALUES ('x')"),
        ("TRIGGER t AFTER DELETE ON log BEGIN SELECT upper('x'); END", "DELETE FROM log"),
    ],
    ids=["generated", "check", "default", "index", "trigger"],
)
def test_other_definitions_call_no_function(
    connection: sqlite3.Connection, definition: str, sql: str
) -> None:
    calls: list[str] = []
    connection.executescript(f"CREATE {definition}; {OFF}")
    connection.create_function("upper", 1, calls.append, deterministic=True)

    with pytest.raises(sqlite3.OperationalError):
        connection.execute(sql)
    assert calls == []


def test_views_and_triggers_use_only_innocuous_virtual_tables(run: Run, compare: Compare) -> None:
    setup = f"""
        CREATE VIRTUAL TABLE term USING fts5vocab(search, row);
        CREATE VIEW terms AS SELECT term FROM term;
        CREATE TRIGGER counted AFTER DELETE ON log BEGIN SELECT * FROM term; END;
        {OFF}
    """
    compare(methodcaller("executescript", setup))

    unsafe = ("OperationalError", 'unsafe use of virtual table "term"')
    assert run("SELECT * FROM terms") == unsafe
    assert run("DELETE FROM log") == unsafe
    assert compare(methodcaller("executescript", "DELETE FROM log")) == unsafe
    assert run("SELECT term FROM term")[0] == ["term"]


def test_views_call_only_the_servers_innocuous_functions(connection: sqlite3.Connection) -> None:
    connection.executescript(f"""
        CREATE VIEW found AS SELECT name, random() FROM search('ann'), json_each('[1]');
        CREATE VIEW ranked AS SELECT bm25(search) FROM search('ann');
        {OFF}
    """)
    assert connection.execute("SELECT name FROM found").fetchall() == [("Ann Lee",)]
    with pytest.raises(sqlite3.OperationalError, match=r"unsafe use of bm25\(\)"):
        connection.execute("SELECT * FROM ranked")


def test_another_setting_does_not_end_the_trust(connection: sqlite3.Connection) -> None:
    connection.executescript("""
        CREATE VIEW ranked AS SELECT bm25(search) FROM search('ann');
        PRAGMA case_sensitive_like = ON
    """)
    assert len(connection.execute("SELECT * FROM ranked WHERE 'a' LIKE 'a'").fetchall()) == 1


def test_a_table_may_use_a_function_that_only_the_server_has() -> None:
    sandbox = ConnectionSandbox("UTF-8")
    with closing(sandbox.sqlite):
        sandbox.trust_schema(False)
        assert sandbox.copy.accepts("CREATE TABLE style (vector CHECK (vec_length(vector) = 3))")


def test_other_connections_keep_their_trust(run: Run, server: RunningServer) -> None:
    run(OFF)
    with closing(sqlite3.connect(server.url)) as other:
        other.create_function("shout", 1, str.upper)
        assert other.execute(READ_VIEW).fetchone() == ("02bc", "BOB")
