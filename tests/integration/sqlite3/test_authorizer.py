"""The authorizer is called as in SQLite, and denied statements never reach the server."""

import sqlite3 as standard
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import pyrqlite
from pyrqlite import sqlite3
from tests.support.clients import write_unless_locked
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import Compare


def authorizer_for(verdict: int, action: int, *names: str) -> Any:
    def authorize(requested: int, *given: str) -> int:
        return (
            verdict if (requested, given[: len(names)]) == (action, names) else standard.SQLITE_OK
        )

    return authorize


def test_authorizer_sees_columns_read_through_a_view(compare: Compare) -> None:
    def run(connection: Any) -> Any:
        read = set()

        def record(action: int, *names: str) -> int:
            if action == standard.SQLITE_READ:
                read.add(names)
            return standard.SQLITE_OK

        connection.set_authorizer(record)
        connection.execute("SELECT * FROM named LIMIT 0")
        return sorted(read, key=str)

    assert ("sale", "price", "main", "named") in compare(run)


@pytest.mark.parametrize(
    ("denied", "sql"),
    [
        ((standard.SQLITE_READ, "customer", "secret"), "SELECT * FROM customer"),
        ((standard.SQLITE_READ, "customer", "secret"), "SELECT id FROM customer ORDER BY id"),
        ((standard.SQLITE_READ, "sale", "price"), "SELECT price FROM named"),
        ((standard.SQLITE_INSERT, "log"), "INSERT INTO customer (id) VALUES ('new')"),
        ((standard.SQLITE_UPDATE, "sale", "price"), "UPDATE sale SET price = 0"),
        ((standard.SQLITE_DROP_TABLE,), "DROP TABLE log"),
        ((standard.SQLITE_PRAGMA, "user_version"), "PRAGMA user_version = 3"),
        ((standard.SQLITE_PRAGMA, "page_count"), "PRAGMA user_version"),
        ((standard.SQLITE_FUNCTION,), "SELECT length(id) FROM customer"),
        ((standard.SQLITE_TRANSACTION, "BEGIN"), "DELETE FROM log"),
        ((standard.SQLITE_SAVEPOINT,), "SAVEPOINT s"),
    ],
)
@pytest.mark.parametrize("method", ["execute", "executescript"])
def test_denied_statements_have_no_effect(
    compare: Compare, denied: Any, sql: str, method: str
) -> None:
    compare(
        lambda connection: connection.set_authorizer(authorizer_for(standard.SQLITE_DENY, *denied))
    )
    compare(lambda connection: getattr(connection, method)(sql))
    compare(lambda connection: (connection.commit(), connection.set_authorizer(None)))
    compare(lambda connection: connection.execute("SELECT count(*), max(price) FROM log, sale"))


def test_a_script_is_authorized_against_its_own_ddl(compare: Compare) -> None:
    compare(
        lambda connection: connection.set_authorizer(
            authorizer_for(standard.SQLITE_DENY, standard.SQLITE_DELETE, "log")
        )
    )
    script = """CREATE TABLE made (a); CREATE TRIGGER t AFTER INSERT ON made BEGIN DELETE FROM log; END;
        INSERT INTO made VALUES (1)"""
    assert compare(lambda connection: connection.executescript(script)) == (
        "DatabaseError",
        "not authorized",
    )


def test_authorizer_sees_another_clients_trigger(
    connection: sqlite3.Connection, server: RunningServer
) -> None:
    connection.set_authorizer(authorizer_for(standard.SQLITE_DENY, standard.SQLITE_DELETE))
    connection.execute("SELECT * FROM empty")
    with closing(pyrqlite.connect(server.url, autocommit=True, timeout=77)) as other:
        other.execute("CREATE TRIGGER t AFTER INSERT ON empty BEGIN DELETE FROM log; END")
    with pytest.raises(sqlite3.DatabaseError, match="not authorized"):
        connection.executemany("INSERT INTO empty VALUES (?)", [(1,)])


def test_an_ignored_column_is_null(compare: Compare, connection: sqlite3.Connection) -> None:
    hide = authorizer_for(standard.SQLITE_IGNORE, standard.SQLITE_READ, "customer", "secret")
    compare(lambda database: database.set_authorizer(hide))
    query = "SELECT id, secret FROM customer WHERE secret IS NULL ORDER BY id"
    assert len(compare(lambda database: database.execute(query))[1]) == 3
    with pytest.raises(sqlite3.NotSupportedError, match="SQLITE_IGNORE"):
        connection.execute("INSERT INTO log SELECT secret FROM customer")


@pytest.mark.parametrize("authorizer", [lambda *_: 1 / 0, lambda *_: None, lambda *_: 0.0])
def test_a_broken_authorizer_denies(compare: Compare, authorizer: Any) -> None:
    compare(lambda connection: connection.set_authorizer(authorizer))
    assert compare(lambda connection: connection.execute("SELECT 1")) == (
        "DatabaseError",
        "not authorized",
    )


def test_a_commit_can_be_denied(compare: Compare) -> None:
    deny = authorizer_for(standard.SQLITE_DENY, standard.SQLITE_TRANSACTION, "COMMIT")
    compare(
        lambda connection: (
            connection.set_authorizer(deny),
            connection.execute("DELETE FROM log").rowcount,
        )
    )
    assert compare(lambda connection: connection.commit()) == ("DatabaseError", "not authorized")


def test_table_valued_pragma_is_authorized_as_a_pragma(connection: sqlite3.Connection) -> None:
    connection.set_authorizer(authorizer_for(standard.SQLITE_DENY, standard.SQLITE_PRAGMA))
    connection.execute("CREATE VIEW v AS SELECT count(*) FROM pragma_table_info('log')")
    for query in ("SELECT * FROM pragma_table_info('log')", "SELECT * FROM v"):
        with pytest.raises(sqlite3.DatabaseError, match="not authorized"):
            connection.execute(query)
    with pytest.raises(sqlite3.DatabaseError, match="not authorized"):
        connection.serialize()


@pytest.mark.parametrize(
    "sql", ["VACUUM", "VACUUM INTO ':memory:'", "VACUUM INTO ':' || 'memory:'"]
)
def test_denying_attach_also_denies_vacuum(connection: sqlite3.Connection, sql: str) -> None:
    connection.set_authorizer(authorizer_for(standard.SQLITE_DENY, standard.SQLITE_ATTACH))
    with pytest.raises(sqlite3.DatabaseError, match="not authorized"):
        connection.execute(sql)


@pytest.mark.parametrize("verdict", [standard.SQLITE_DENY, standard.SQLITE_IGNORE])
def test_iterdump_does_not_reveal_denied_columns(
    connection: sqlite3.Connection, verdict: int
) -> None:
    connection.set_authorizer(authorizer_for(verdict, standard.SQLITE_READ, "customer", "secret"))
    with pytest.raises(sqlite3.DatabaseError, match=r"prohibited|SQLITE_IGNORE"):
        next(connection.iterdump())
    assert any("log" in line for line in connection.iterdump(filter="log"))


def test_permissive_authorizer_allows_statistics_and_dumps(compare: Compare) -> None:
    compare(lambda connection: connection.execute("ANALYZE"))
    compare(lambda connection: connection.set_authorizer(lambda *_: standard.SQLITE_OK))
    compare(
        lambda connection: connection.execute("SELECT stat FROM sqlite_stat1 WHERE tbl = 'log'")
    )
    assert compare(lambda connection: any("'s1'" in line for line in connection.iterdump())) is True


@pytest.mark.parametrize("settings", [{}, {"isolation_level": None}, {"autocommit": False}])
def test_authorizer_is_asked_about_the_lock_of_for_update(
    server: RunningServer, settings: dict[str, Any]
) -> None:
    with (
        closing(pyrqlite.connect(server.url, autocommit=True, lock_timeout=0)) as writer,
        closing(sqlite3.connect(server.url, **settings)) as reader,
    ):
        writer.execute("CREATE TABLE t (a)")
        reader.set_authorizer(authorizer_for(standard.SQLITE_DENY, standard.SQLITE_TRANSACTION))

        with pytest.raises(sqlite3.DatabaseError, match="not authorized"):
            reader.execute("SELECT * FROM t FOR UPDATE")
        assert write_unless_locked(writer, "INSERT INTO t VALUES (1)")


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT k0 FROM _pyrqlite_changes",
        "SELECT count(*) FROM _PYRQLITE_CHANGES",
        "SELECT * FROM log",
        "DELETE FROM _pyrqlite_changes RETURNING k0",
    ],
)
def test_authorizer_hides_the_drivers_tables(server: RunningServer, sql: str) -> None:
    with closing(sqlite3.connect(server.url)) as connection:
        connection.execute("CREATE TABLE session (token TEXT PRIMARY KEY)")
        connection.admin.track()
        connection.execute("CREATE VIEW log AS SELECT k0 FROM _pyrqlite_changes")
        connection.set_authorizer(
            authorizer_for(standard.SQLITE_DENY, standard.SQLITE_READ, "session")
        )

        with pytest.raises(sqlite3.DatabaseError, match=r"prohibited|not authorized"):
            connection.execute(sql)


def test_a_read_only_connection_cannot_be_made_writable(
    server: RunningServer, tmp_path: Path
) -> None:
    with (
        sqlite3.redirect(tmp_path / "app.db", server.url),
        closing(standard.connect(f"file:{tmp_path}/app.db?mode=ro", uri=True)) as reader,
        closing(standard.connect(":memory:")) as other,
    ):
        other.execute("CREATE TABLE t (a)")
        reader.execute("PRAGMA query_only = OFF")
        with pytest.raises(sqlite3.OperationalError, match="readonly"):
            reader.execute("CREATE TABLE t (a)")
        with pytest.raises(sqlite3.OperationalError, match="readonly"):
            reader.executescript("PRAGMA query_only = OFF; CREATE TABLE t (a)")
        with pytest.raises(sqlite3.OperationalError, match="readonly"):
            other.backup(reader)


def test_setconfig(connection: Any) -> None:
    connection.setconfig(standard.SQLITE_DBCONFIG_DEFENSIVE)
    assert connection.getconfig(standard.SQLITE_DBCONFIG_DEFENSIVE)
    assert connection.execute('SELECT "no column"').fetchall() == [("no column",)]
    connection.setconfig(standard.SQLITE_DBCONFIG_DQS_DML, False)
    assert len(connection.execute('SELECT "what" FROM log').fetchall()) == 3
    with pytest.raises(sqlite3.OperationalError, match="no such column"):
        connection.execute('SELECT "no column" FROM log')
    with pytest.raises(sqlite3.NotSupportedError):
        connection.setconfig(standard.SQLITE_DBCONFIG_ENABLE_TRIGGER, False)
    connection.setconfig(standard.SQLITE_DBCONFIG_ENABLE_FKEY, False)
    assert not connection.getconfig(standard.SQLITE_DBCONFIG_ENABLE_FKEY)


def test_authorizer_is_asked_once_for_each_statement_of_a_script(compare: Compare) -> None:
    def run(connection: Any) -> list[str]:
        tables = []

        def record(action: int, table: str, *_: str) -> int:
            if action == standard.SQLITE_INSERT:
                tables.append(table)
            return standard.SQLITE_DENY if table == "log" else standard.SQLITE_OK

        connection.set_authorizer(record)
        with pytest.raises(standard.DatabaseError, match="not authorized"):
            connection.executescript("INSERT INTO empty VALUES (1); INSERT INTO log VALUES (2)")
        return tables

    assert compare(run) == ["empty", "log"]


def test_catalog_query_with_an_ignored_column_calls_no_function(compare: Compare) -> None:
    def authorize(action: int, _: str, name: str, *more: str) -> int:
        if action == standard.SQLITE_FUNCTION:
            return standard.SQLITE_DENY
        return standard.SQLITE_IGNORE if name == "sql" else standard.SQLITE_OK

    compare(lambda connection: connection.set_authorizer(authorize))
    sql = "SELECT name, sql FROM sqlite_master WHERE name = 'log'"

    assert compare(lambda connection: connection.execute(sql))[1] == [("log", None)]


def test_ignored_function_is_not_called(compare: Compare) -> None:
    def run(connection: Any) -> Any:
        def authorize(action: int, _: str, name: str, *more: str) -> int:
            return standard.SQLITE_IGNORE if name == "lowered" else standard.SQLITE_OK

        connection.create_function("lowered", 1, str.lower, deterministic=True)
        connection.set_authorizer(authorize)
        return connection.execute("SELECT name FROM customer WHERE id = lowered('9D')")

    assert compare(run) == (["name"], [])
