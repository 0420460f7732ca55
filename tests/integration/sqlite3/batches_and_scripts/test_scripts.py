"""`executescript` keeps the statements before an error, unless that would lose a table."""

import sqlite3
from contextlib import closing, suppress
from typing import Any

import pytest

import pyrqlite
from pyrqlite.hooks import sqlite3_hooks
from tests.support.meter import measure
from tests.support.proxy import READ, Message, Proxy, Reply, forward
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import Compare

# A script does not depend on the isolation level.
pytestmark = [pytest.mark.parametrize("connection", [""], indirect=True)]

BOB = "INSERT INTO author (name) VALUES ('Bob')"
ANN = "INSERT INTO author (name) VALUES ('Ann')"
LOG = "INSERT INTO log VALUES (1)"
COPY = "CREATE TEMP TABLE copy AS SELECT * FROM author"
STRICTER = "CREATE TABLE author (id INTEGER PRIMARY KEY, name CHECK (name != 'Ann'))"
REFILL = "INSERT INTO author SELECT * FROM copy"


@pytest.mark.every_case
@pytest.mark.parametrize(
    "script",
    [
        f"{BOB}; ALTER TABLE author ADD name; {LOG}",
        f"{BOB}; CREATE TABLE author (a); INSERT INTO author VALUES (1); {LOG}",
        f"{BOB}; not SQL; {LOG}",
        f"{BOB}; SELECT misspelled(1); {LOG}",
        f"{LOG}; BEGIN; {BOB}; {ANN}; COMMIT",
        f"{LOG}; BEGIN; {BOB}; {ANN.replace('INSERT', 'INSERT OR ROLLBACK')}; COMMIT",
        f"{LOG}; VACUUM; {LOG}; PRAGMA foreign_keys = ON; {LOG}; {ANN}",
        f"PRAGMA foreign_keys = ON; {BOB}; INSERT INTO book VALUES (9, 'x'); {LOG}",
        f"BEGIN; {BOB}; SAVEPOINT a; {LOG}; ROLLBACK TO a; COMMIT; {LOG}; COMMIT; {LOG}",
        f"{COPY}; DELETE FROM author; {REFILL}; {BOB}; {ANN}",
        f"{COPY}; {BOB}; {REFILL}",
    ],
)
def test_result_matches_a_file(compare: Compare, script: str) -> None:
    assert issubclass(compare(lambda database: database.executescript(script)), sqlite3.Error)


def test_lowered_limit_keeps_the_earlier_statements(compare: Compare) -> None:
    def program(database: Any) -> None:
        database.setlimit(sqlite3.SQLITE_LIMIT_ATTACHED, 0)
        database.executescript("INSERT INTO log VALUES (1); ALTER TABLE log ADD what")

    assert compare(program) is sqlite3.OperationalError


def authors(numbers: range, verb: str = "INSERT") -> str:
    return "".join(f"{verb} INTO author (name) VALUES ('{number}');" for number in numbers)


def test_inserts_after_begin_take_few_requests(connection: Any) -> None:
    def run() -> None:
        with pytest.raises(sqlite3.IntegrityError):
            connection.executescript(f"BEGIN; {authors(range(100))} {ANN}; COMMIT")

    # Without the table's rows, the transaction would have to look up each name.
    connection.executescript(
        "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 3000) "
        "INSERT INTO author (name) SELECT -i FROM n"
    )
    assert len(measure(run).requests) < 20
    assert connection.execute("SELECT count(*) FROM author").fetchall() == [(3101,)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    "inserts",
    [
        authors(range(5)),
        authors(range(3)) + authors(range(1, 5)),
        authors(range(3)) + authors(range(1, 5), "INSERT OR IGNORE"),
        authors(range(2)) + authors(range(-2, 3), "INSERT OR ROLLBACK"),
        "INSERT INTO log VALUES (1), (2);" + "INSERT INTO log VALUES (changes());" * 3,
        "INSERT INTO log VALUES (EXISTS (SELECT 1 FROM log));" * 3,
        "".join(f"INSERT INTO staff VALUES ({row});" for row in ("1, 2", "2, 2", "3, 2")),
    ],
    ids=range(7),
)
def test_inserts_in_an_open_transaction(compare: Compare, inserts: str) -> None:
    def program(database: Any) -> Any:
        database.executescript(
            "PRAGMA foreign_keys = ON;"
            "CREATE TABLE staff (id INTEGER PRIMARY KEY, boss REFERENCES staff)"
        )
        with suppress(sqlite3.Error):
            database.executescript(f"BEGIN; {inserts} INSERT INTO log VALUES (changes() + 100)")
        return database.execute("SELECT * FROM staff").fetchall()

    compare(program)


def test_lock_after_repeatable_statements(connection: Any, server: RunningServer) -> None:
    connection.execute("PRAGMA busy_timeout = 0")
    with closing(pyrqlite.connect(server.url, autocommit=True)) as rival:
        rival.execute("BEGIN IMMEDIATE")
        with pytest.raises(sqlite3.OperationalError, match="database is locked"):
            connection.executescript(
                "CREATE TABLE IF NOT EXISTS log (what); PRAGMA foreign_keys = ON; DELETE FROM log"
            )


def test_pragma_after_the_error_has_no_effect(compare: Compare) -> None:
    def program(database: Any) -> Any:
        with suppress(sqlite3.IntegrityError):
            database.executescript(f"PRAGMA busy_timeout = 7; {ANN}; PRAGMA busy_timeout = 9")
        return database.execute("PRAGMA busy_timeout").fetchall()

    assert compare(program) == [(7,)]


def test_failure_takes_three_entries(connection: Any) -> None:
    def run() -> None:
        with pytest.raises(sqlite3.IntegrityError):
            connection.executescript(";".join([LOG] * 70 + [ANN] + [LOG] * 30))

    assert measure(run).entries == 3
    assert connection.execute("SELECT count(*) FROM log").fetchall() == [(70,)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    "script",
    [
        f"{COPY}; DROP TABLE author; {STRICTER}; {REFILL}",
        f"PRAGMA foreign_keys = OFF; {COPY}; DROP TABLE author; {STRICTER}; {REFILL}",
        f"{COPY}; DELETE FROM author; not SQL; {REFILL}",
        "DROP TABLE author; CREATE VIRTUAL TABLE author USING only_on_the_client",
        "DROP TABLE author; CREATE TABLE author (id, name CHECK (is_valid(name)))",
    ],
)
@pytest.mark.parametrize("attached_limit", [10, 0])
def test_rebuild_is_undone_whole(connection: Any, script: str, attached_limit: int) -> None:
    connection.setlimit(sqlite3.SQLITE_LIMIT_ATTACHED, attached_limit)
    connection.create_function("is_valid", 1, str.isalpha, deterministic=True)
    with pytest.raises(sqlite3.Error):
        connection.executescript(script)
    assert connection.execute("SELECT name FROM author").fetchall() == [("Ann",)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    "query",
    [
        "SELECT json(what) FROM log",
        "SELECT what, what, json(what) FROM history",
        "WITH old AS (SELECT * FROM log) SELECT json(what) FROM old",
        "SELECT 1 UNION ALL SELECT json('{')",
        "VALUES (1), (json('{'))",
    ],
)
def test_query_that_fails_at_a_later_row(
    connection: Any, compare: Compare, server: RunningServer, query: str
) -> None:
    script = f"INSERT INTO log VALUES ('[]'), ('['); {query}; DELETE FROM author"
    with closing(pyrqlite.connect(server.url)) as own, pytest.raises(pyrqlite.OperationalError):
        own.executescript(script)
    assert compare(lambda database: database.executescript(script)) is sqlite3.OperationalError


@pytest.mark.every_case
@pytest.mark.parametrize(
    "script",
    [
        f"{BOB}; SELECT FROM log; {LOG}",
        f"{COPY}; {BOB}; DELETE FROM temp.copy; {ANN}",
        f"{COPY}; {BOB}; DELETE FROM copy; INSERT INTO copy VALUES (1, 'Cy'); {REFILL}",
        f"{COPY}; {BOB}; {ANN}; DELETE FROM author; {REFILL}",
        f"{COPY}; INSERT OR FAIL INTO author (name) VALUES ('Bob'); {ANN}",
    ],
    ids=["invalid query", "qualified name", "emptied copy", "error before a rebuild", "OR FAIL"],
)
def test_work_that_strands_no_rows_is_kept(compare: Compare, script: str) -> None:
    def program(database: Any) -> Any:
        with pytest.raises(sqlite3.Error) as raised:
            database.executescript(script)
        return str(raised.value)

    compare(program)


def test_rebuild_with_a_checked_statement_is_undone_whole(connection: Any) -> None:
    connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, 1000)
    with pytest.raises(sqlite3.IntegrityError):
        connection.executescript(f"{COPY}; DROP TABLE author; SELECT 1; {STRICTER}; {REFILL}")
    assert connection.execute("SELECT name FROM author").fetchall() == [("Ann",)]


def test_script_joins_the_transaction(connection: Any, server: RunningServer) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=False)) as own:
        sqlite3_hooks.use_sqlite3_interface(own)
        own.executescript(f"{BOB}; {LOG}")
        assert own.execute("SELECT * FROM log").fetchall() == [(1,)]
        own.rollback()

    assert connection.execute("SELECT * FROM log").fetchall() == []


@pytest.mark.every_case
@pytest.mark.parametrize(
    "inserts",
    [
        "INSERT INTO log DEFAULT VALUES;" * 4,
        "".join(f"INSERT INTO history VALUES ({what});" for what in (1, 2, "NULL", 4)),
        "".join(f"INSERT INTO missing VALUES ({what});" for what in (1, 2, 3, 4)),
        "".join(f"INSERT INTO search (rowid, text) VALUES ({n}, 'a');" for n in (1, 2, 2, 4)),
        "".join(f"INSERT INTO tag VALUES ({what});" for what in (1, 2, 2, 4)),
    ],
    ids=["default values", "view", "missing table", "virtual table", "conflict clause"],
)
def test_inserts_of_other_kinds_in_an_open_transaction(compare: Compare, inserts: str) -> None:
    def program(database: Any) -> Any:
        database.executescript("""
            CREATE TABLE tag (name UNIQUE ON CONFLICT ROLLBACK);
            CREATE TRIGGER kept INSTEAD OF INSERT ON history BEGIN
                SELECT raise(ABORT, 'empty') WHERE new.what IS NULL;
                INSERT INTO log VALUES (new.what);
            END;
        """)
        journal: list[str] = []
        if "tag" in inserts:
            database.set_trace_callback(journal.append)
        with suppress(sqlite3.DatabaseError):
            database.executescript(f"BEGIN;{inserts}")
        return len(journal)

    compare(program)


def test_lock_stops_the_script_at_its_first_insert(connection: Any, server: RunningServer) -> None:
    journal: list[str] = []
    connection.execute("PRAGMA busy_timeout = 0")
    connection.set_trace_callback(journal.append)
    with closing(pyrqlite.connect(server.url, autocommit=True)) as rival:
        rival.execute("BEGIN IMMEDIATE")
        with pytest.raises(sqlite3.OperationalError, match="database is locked"):
            connection.executescript(f"BEGIN;{authors(range(5))}")

    assert journal == ["BEGIN;", authors(range(1))]


def test_skipped_cascade_undoes_the_whole_script(connection: Any, server: RunningServer) -> None:
    connection.executescript(
        "CREATE TABLE fan (author REFERENCES author ON DELETE CASCADE); INSERT INTO fan VALUES (1)"
    )
    with closing(pyrqlite.connect(server.url, autocommit=True)) as own:
        sqlite3_hooks.use_sqlite3_interface(own)
        sqlite3_hooks.expect_foreign_key_hook(own)
        with pytest.raises(sqlite3.IntegrityError, match="would skip an ON DELETE action"):
            own.executescript(f"{LOG}; DELETE FROM author")

    assert connection.execute("SELECT * FROM log").fetchall() == []


def test_inserts_are_not_rerun_after_an_error_of_the_cluster(
    connection: Any, server: RunningServer
) -> None:
    def denied(proxy: Proxy, message: Message) -> Reply:
        if b"author" not in message.body or b"sqlite_master" in message.body:
            proxy.script(READ, denied)
            return forward(proxy, message)
        return Reply(b"HTTP/1.1 401 -\r\nContent-Length: 0\r\n\r\n", True)

    with Proxy(server.url) as proxy, closing(pyrqlite.connect(proxy.url, autocommit=True)) as own:
        own.execute("INSERT INTO log VALUES (1)")
        proxy.script(READ, denied)
        with pytest.raises(pyrqlite.AccessDeniedError):
            own.executescript(f"BEGIN; {authors(range(5))}")


@pytest.mark.every_case
@pytest.mark.parametrize(
    "script",
    [
        f"{LOG}; {LOG}; PRAGMA foreign_keys = ON; {BOB}; {ANN}; {LOG}",
        f"{LOG}; BEGIN; {BOB}; VACUUM; {LOG}; COMMIT",
        f"{LOG}; BEGIN; {BOB}; BEGIN; {LOG}; COMMIT",
        f"BEGIN; {LOG}; COMMIT; {BOB}; COMMIT; {LOG}",
        f"{COPY}; DELETE FROM log; INSERT INTO log SELECT name FROM author; {ANN}",
        f"{COPY}; DELETE FROM log; {ANN}; INSERT INTO log SELECT name FROM author",
        f"{COPY}; DELETE FROM log; {LOG}; {ANN}; INSERT INTO copy SELECT * FROM copy",
    ],
    ids=range(7),
)
def test_counters_after_an_error(compare: Compare, script: str) -> None:
    def program(database: Any) -> Any:
        with pytest.raises(sqlite3.Error):
            database.executescript(script)
        return database.execute("SELECT last_insert_rowid()").fetchall()

    compare(program)
