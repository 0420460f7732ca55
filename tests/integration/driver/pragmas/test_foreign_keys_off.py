"""Disabling foreign keys to rebuild a table, on a server that enforces them."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
import requests

import pyrqlite
from pyrqlite import Connection, IntegrityError, NotSupportedError
from pyrqlite._protocol.chained_transactions import chain_of
from pyrqlite.hooks import migration_hooks, sqlite3_hooks
from rqlite_embedded import EmbeddedServer, Options
from tests.support.guard_inputs import QUERY_TO_STOP
from tests.support.guard_inputs import stopped_queries as stopped_queries
from tests.support.meter import count_requests
from tests.support.servers import RunningServer

FAMILY = """
CREATE TABLE parent (id INTEGER PRIMARY KEY);
CREATE TABLE child (id INTEGER PRIMARY KEY REFERENCES parent ON DELETE CASCADE ON UPDATE CASCADE);
INSERT INTO parent VALUES (1), (2), (3);
INSERT INTO child VALUES (1), (2), (3)
"""
REBUILD = """
CREATE TABLE new (id INTEGER PRIMARY KEY, name TEXT);
INSERT INTO new (id) SELECT id FROM {table} ORDER BY id;
DROP TABLE {table};
ALTER TABLE new RENAME TO {table}
"""


@pytest.fixture
def url(fk_server: str) -> str:
    return fk_server


@pytest.fixture
def connection(url: str) -> Iterator[Connection]:
    """A connection with foreign keys off, and tables that reference each other."""
    opened = pyrqlite.connect(url, isolation_level=None)
    opened.executescript(FAMILY)
    opened.execute("PRAGMA foreign_keys = OFF")
    yield opened
    opened.close()


def rebuild(connection: Connection, table: str) -> None:
    connection.execute("BEGIN")
    for statement in REBUILD.format(table=table).split(";"):
        connection.execute(statement)
    connection.commit()


def result_of(connection: Any, sql: str) -> object:
    try:
        if ";" in sql:
            connection.executescript(sql)
            return None
        cursor = connection.execute(sql, [7] * sql.count("?"))
        return cursor.fetchall() if cursor.description else cursor.rowcount
    except (sqlite3.Error, pyrqlite.Error) as error:
        return str(error)


STEPS = REBUILD.format(table="parent").split(";")
WRITES = [
    "DELETE FROM parent WHERE id = 1 -- a comment",
    "REPLACE INTO parent (id) VALUES (2)",
    "UPDATE parent SET id = ? WHERE id = 3 RETURNING id",
    "INSERT INTO child SELECT max(id) + ? FROM child ORDER BY 1 RETURNING id",
    "INSERT INTO child VALUES (1)",
    "SELECT * FROM child",
    "PRAGMA foreign_key_check",
]
PROGRAMS = {
    "rebuild": ["PRAGMA foreign_keys", *STEPS, "BEGIN", *STEPS, *WRITES, "COMMIT"],
    "writes": ["BEGIN", *WRITES, "ROLLBACK", *WRITES],
    "rollback by an error": [
        "BEGIN",
        *STEPS,
        "INSERT OR ROLLBACK INTO child SELECT id FROM parent",
    ],
    "dump": [
        "PRAGMA foreign_keys=OFF; BEGIN; DROP TABLE parent; DROP TABLE child;"
        "CREATE TABLE child (id REFERENCES parent); INSERT INTO child VALUES (5);"
        "CREATE TABLE parent (id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (5); COMMIT"
    ],
    "off and on": [
        ";".join([*STEPS, "PRAGMA foreign_keys = ON", "DELETE FROM parent WHERE id = 1"]),
        *("BEGIN", "PRAGMA foreign_keys = OFF", "DELETE FROM parent WHERE id = 2", "COMMIT"),
    ],
}
AFTERWARDS = [
    "SELECT * FROM parent",
    "SELECT * FROM child",
    "PRAGMA foreign_keys = ON",
    "PRAGMA foreign_keys",
    "INSERT INTO child VALUES (99)",
]


@pytest.mark.parametrize("name", PROGRAMS)
def test_results_match_sqlite(connection: Connection, name: str) -> None:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as oracle:
        oracle.executescript(FAMILY)
        for sql in (*PROGRAMS[name], *AFTERWARDS):
            assert result_of(connection, sql) == result_of(oracle, sql), sql


def test_failed_script_applies_nothing_and_restores_foreign_keys(connection: Connection) -> None:
    for wrong in ("INSERT INTO child VALUES (1)", "INSERT OR ROLLBACK INTO child VALUES (1)"):
        with pytest.raises(IntegrityError):
            connection.executescript(f"DELETE FROM parent; {wrong}; DELETE FROM child")
    connection.execute("PRAGMA foreign_keys = ON")
    connection.execute("DELETE FROM parent WHERE id > 1")
    assert connection.execute("SELECT * FROM child").fetchall() == [(1,)]


def test_an_earlier_cascade_is_not_undone(connection: Connection) -> None:
    for sql in ("PRAGMA foreign_keys = ON", "BEGIN", "DELETE FROM parent WHERE id > 1"):
        connection.execute(sql)
    with pytest.raises(NotSupportedError, match="DELETE FROM parent"), connection.migration():
        connection.execute("DROP TABLE parent")
    connection.commit()
    assert connection.execute("SELECT * FROM child").fetchall() == [(1,)]


def test_a_migration_shows_and_checks_the_copied_rows(connection: Connection) -> None:
    def begin() -> None:
        connection.execute("BEGIN")
        with connection.migration():
            for sql in STEPS:
                connection.execute(sql)

    begin()
    assert connection.execute("SELECT count(*) FROM parent").fetchall() == [(3,)]
    connection.rollback()
    begin()
    assert connection.execute("INSERT INTO parent (name) VALUES ('a')").lastrowid == 4
    connection.rollback()
    begin()
    connection.execute("CREATE UNIQUE INDEX odd ON parent (id % 2)")
    with pytest.raises(IntegrityError, match="UNIQUE"):
        connection.commit()
    connection.rollback()


@pytest.mark.usefixtures("connection")
@pytest.mark.parametrize("like_sqlite3", [False, True])
@pytest.mark.parametrize("has_orphan", [False, True])
def test_a_dump_without_a_pragma(url: str, like_sqlite3: bool, has_orphan: bool) -> None:
    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.executescript(f"""
            CREATE TABLE "leaf one" (id INTEGER PRIMARY KEY AUTOINCREMENT, up REFERENCES node ON DELETE CASCADE);
            CREATE TABLE node (id INTEGER PRIMARY KEY, up REFERENCES node);
            INSERT INTO node VALUES (1, 2), (2, NULL);
            INSERT INTO "leaf one" (up) VALUES ({1 + 8 * has_orphan});
            CREATE TRIGGER prune AFTER INSERT ON node BEGIN DELETE FROM node WHERE id = 1; END;
            ANALYZE""")
        dump = "\n".join(
            statement for statement in oracle.iterdump() if not statement.startswith("PRAGMA")
        )
    mode: Any = {"isolation_level": None} if like_sqlite3 else {"autocommit": True}
    with closing(pyrqlite.connect(url, **mode)) as one:
        if has_orphan and not like_sqlite3:
            with pytest.raises(IntegrityError, match="a row of leaf one"):
                one.executescript(dump)
            assert result_of(one, "SELECT * FROM node") == "no such table: node"
        else:
            one.executescript(dump)
            assert result_of(one, 'SELECT count(*) FROM "leaf one", node') == [(2,)]
        assert result_of(one, "INSERT INTO child VALUES (99)") == "FOREIGN KEY constraint failed"


@pytest.mark.parametrize(
    "rest",
    [
        "DELETE FROM a",
        "REPLACE INTO a VALUES (1)",
        "INSERT INTO a VALUES (1) ON CONFLICT DO UPDATE SET id = 2",
        "CREATE TRIGGER t AFTER INSERT ON a BEGIN DELETE FROM a; END; INSERT INTO a VALUES (2)",
    ],
)
def test_script_that_may_cascade_is_not_treated_as_dump(rest: str) -> None:
    with closing(pyrqlite.connect(":memory:", embedded={"fk": True})) as connection:
        connection.executescript(f"""
            CREATE TABLE a (id INTEGER PRIMARY KEY);
            CREATE TABLE b (a REFERENCES a ON DELETE CASCADE ON UPDATE CASCADE);
            INSERT INTO a VALUES (1); INSERT INTO b VALUES (1); INSERT INTO a VALUES (5); {rest}""")
        assert result_of(connection, "SELECT * FROM b WHERE a = 1") == []


def chain_with(setting: object, sql: str) -> list[Any]:
    """Return a request that runs `sql` with this foreign key setting."""
    begin = f"COMMIT; PRAGMA foreign_keys = {setting}; BEGIN IMMEDIATE"
    return chain_of(restores_foreign_keys=True).wire_statements([[begin, sql]])


@pytest.mark.parametrize("stated", [0, 1])
@pytest.mark.parametrize("flag", [0, 1])
def test_chain_restores_the_nodes_own_setting(flag: int, stated: int) -> None:
    """A node replays its log with its current flags, which may have changed."""
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as node:
        node.execute(f"PRAGMA foreign_keys = {flag}")
        copy = "CREATE TABLE t AS SELECT foreign_keys AS inside FROM pragma_foreign_keys"
        for wire_statement in chain_with(stated, copy):
            for sql in filter(str.strip, str(wire_statement).split(";")):
                if isinstance(result_of(node, sql), str):
                    break
        assert result_of(node, "SELECT * FROM t, pragma_foreign_keys") == [(stated, flag)]


@pytest.mark.usefixtures("stopped_queries")
def test_embedded_server_restores_foreign_keys_after_timeout() -> None:
    with (
        EmbeddedServer(None, options=Options(fk=True, time_limit=0.5)) as server,
        closing(pyrqlite.connect(server.url, autocommit=True)) as connection,
    ):
        connection.executescript(FAMILY)
        response = requests.post(
            f"{server.url}/db/execute",
            json=chain_with("OFF", QUERY_TO_STOP),
            timeout=30,
        )
        assert "it was rolled back" in response.text
        with pytest.raises(IntegrityError):
            connection.execute("INSERT INTO child VALUES (99)")


def test_foreign_keys_default_to_off_in_sqlite3_mode() -> None:
    with closing(
        pyrqlite.connect(":memory:", embedded={"fk": True}, isolation_level=None)
    ) as connection:
        connection.executescript(FAMILY)
        rebuild(connection, "parent")
        connection.executescript(";".join(STEPS))
        connection.execute("DROP TABLE parent")
        assert connection.execute("SELECT count(*) FROM child").fetchone() == (3,)


@pytest.mark.parametrize("before", ["PRAGMA foreign_keys = OFF", "SELECT 1"])
def test_enabling_foreign_keys_in_transaction_has_no_effect(url: str, before: str) -> None:
    """Airflow's migrations do this. SQLite ignores it, so the next rebuild deletes no child rows."""
    steps = [FAMILY, before, "BEGIN", "PRAGMA foreign_keys = ON", "COMMIT", *STEPS]
    with (
        closing(pyrqlite.connect(url, isolation_level=None)) as ours,
        closing(sqlite3.connect(":memory:", isolation_level=None)) as oracle,
    ):
        for sql in [*steps, "SELECT * FROM child"]:
            assert result_of(ours, sql) == result_of(oracle, sql), sql


def test_index_sql_is_stored_unchanged(url: str) -> None:
    index = "CREATE INDEX by_name ON written (name)"
    with closing(pyrqlite.connect(url)) as connection:
        connection.executescript(
            "CREATE TABLE owner (id PRIMARY KEY); CREATE TABLE written (name REFERENCES owner)"
        )
        connection.execute("PRAGMA foreign_keys = OFF")
        connection.execute("INSERT INTO written VALUES ('nobody')")
        connection.execute(index)
        connection.commit()
        stored = connection.execute("SELECT sql FROM sqlite_schema WHERE name = 'by_name'")
        assert stored.fetchall() == [(index,)]


def test_migration_block_requires_a_transaction(connection: Connection) -> None:
    with (
        pytest.raises(pyrqlite.ProgrammingError, match=r"a migration\(\) block requires"),
        connection.migration(),
    ):
        connection.execute("DELETE FROM child")


def test_migration_that_checks_foreign_keys_commits_no_orphan(connection: Connection) -> None:
    connection.execute("BEGIN")
    with connection.migration(check_foreign_keys=True):
        connection.execute("DELETE FROM parent WHERE id = 1")

    with pytest.raises(IntegrityError, match=r"(?i)foreign key"):
        connection.commit()

    connection.rollback()
    assert connection.execute("SELECT id FROM parent").fetchall() == [(1,), (2,), (3,)]


class TestNewTable:
    """With the setting off, a new table turns enforcement off only if it has an enforced key."""

    WITH_KEY = "CREATE TABLE note (parent REFERENCES parent)"

    def test_only_a_key_is_refused_after_a_cascade(self, url: str) -> None:
        with closing(pyrqlite.connect(url)) as connection:
            connection.executescript(FAMILY)
            connection.execute("DELETE FROM parent WHERE id > 1")
            connection.execute("PRAGMA foreign_keys = OFF")

            connection.execute("CREATE TABLE visit (page TEXT)")
            with pytest.raises(NotSupportedError, match="DELETE FROM parent"):
                connection.execute(self.WITH_KEY)
            connection.commit()

            assert result_of(connection, "SELECT * FROM child") == [(1,)]

    def test_server_without_fk_needs_no_reset(self, server: RunningServer) -> None:
        with closing(pyrqlite.connect(server.url, foreign_keys=False)) as connection:
            connection.executescript(FAMILY)
            connection.execute("DELETE FROM parent WHERE id > 1")
            connection.execute(self.WITH_KEY)
            sent = count_requests(connection)
            connection.commit()

            assert not any(b"fullfsync" in (each.body or b"") for each in sent.requests)
            assert result_of(connection, "SELECT count(*) FROM child") == [(3,)]


def test_other_connection_does_not_make_a_commit_a_chain(server: RunningServer) -> None:
    with (
        closing(pyrqlite.connect(server.url)) as plain,
        closing(pyrqlite.connect(server.url, foreign_keys=True)),
    ):
        plain.executescript(f"{FAMILY}; CREATE TABLE note (text)")
        plain.execute("INSERT INTO note VALUES ('a')")
        sent = count_requests(plain)
        plain.commit()

        assert b"foreign_keys = ON" not in (sent.requests[-1].body or b"")


def test_revision_without_fk_checks_a_write_that_skips_keys(server: RunningServer) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        sqlite3_hooks.default_to_foreign_keys(connection)
        connection.executescript(FAMILY)
        with migration_hooks.schema_editing(connection):
            for sql in ("PRAGMA foreign_keys = OFF", "BEGIN", "DELETE FROM parent"):
                connection.execute(sql)
            with pytest.raises(IntegrityError, match="FOREIGN KEY"):
                connection.commit()
        connection.rollback()
