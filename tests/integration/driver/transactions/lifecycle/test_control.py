"""The driver handles every spelling of BEGIN, COMMIT, ROLLBACK and SAVEPOINT on the client."""

import re
from collections.abc import Callable

import pytest

from pyrqlite import (
    Connection,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    SerializationError,
)
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests

io_mode = sync_only  # these tests do not depend on the I/O mode


def ids(connection: Connection) -> list[int]:
    return [row[0] for row in query(connection, "SELECT id FROM t ORDER BY id")]


def insert(connection: Connection, number: int) -> None:
    connection.execute("INSERT INTO t(id) VALUES (?)", (number,))


BEGINS = [
    "BEGIN",
    "begin;",
    "BEGIN TRANSACTION",
    "BEGIN DEFERRED",
    "BEGIN IMMEDIATE TRANSACTION",
    " /* now */ BEGIN EXCLUSIVE -- go",
    ";;BEGIN;;",
    "\ufeffBEGIN",
    "BEGIN TRANSACTION named",
]
COMMITS = [
    "COMMIT",
    "end",
    "COMMIT TRANSACTION;",
    "END TRANSACTION",
    "\n--x\nCommit",
    "COMMIT TRANSACTION named",
]
ROLLBACKS = ["ROLLBACK", "rollback transaction;", "/**/ROLLBACK", 'ROLLBACK TRANSACTION "named"']


@pytest.mark.parametrize("begin", BEGINS)
def test_begin_opens(begin: str, other: Connection, client: Connection) -> None:
    recorder = count_requests(other)
    other.execute(begin)
    assert bool(recorder.requests) is ("IMM" in begin or "EXCL" in begin)  # these take the lock
    insert(other, 1)
    assert ids(client) == []
    client.rollback()
    with pytest.raises(OperationalError, match="within a transaction"):
        other.execute("BEGIN")
    other.execute("COMMIT")
    assert ids(other) == [1]


@pytest.mark.parametrize("commit", COMMITS)
def test_commit_commits(commit: str, client: Connection, other: Connection) -> None:
    insert(client, 1)
    client.execute(commit)
    assert not client.in_transaction
    assert ids(other) == [1]
    with pytest.raises(OperationalError, match="no transaction is active"):
        other.execute(commit)


@pytest.mark.parametrize("rollback", ROLLBACKS)
def test_rollback_rolls_back(rollback: str, client: Connection, other: Connection) -> None:
    insert(client, 1)
    client.execute(rollback)
    assert not client.in_transaction
    client.commit()
    assert ids(other) == []
    with pytest.raises(OperationalError, match="no transaction is active"):
        other.execute(rollback)


@pytest.mark.parametrize(
    "sql",
    ["BEGIN SOMETHING", "COMMIT 1", "COMMIT TO x", "ROLLBACK TO", "SAVEPOINT", "SAVEPOINT a b",
     "RELEASE", "ROLLBACK TO SAVEPOINT 1", "WITH w AS (SELECT 1) COMMIT", "SAVEPOINT 5"],
)  # fmt: skip
def test_malformed_statement_raises_and_changes_nothing(sql: str, client: Connection) -> None:
    insert(client, 1)
    client.execute("SAVEPOINT x")
    with pytest.raises(ProgrammingError):
        client.execute(sql)
    assert client.in_transaction
    assert ids(client) == [1]


@pytest.mark.parametrize(
    ("save", "back", "release"),
    [("SAVEPOINT s", "ROLLBACK TO s", "RELEASE s"),
     ('savepoint "S";', "rollback to savepoint [s]", "release savepoint `s`"),
     ("SAVEPOINT 's'", "ROLLBACK TRANSACTION TO SAVEPOINT S", "RELEASE SAVEPOINT 's'"),
     ("/*1*/SAVEPOINT/*2*/s", "ROLLBACK TRANSACTION named TO s", "RELEASE--\ns")],
)  # fmt: skip
def test_savepoint_spellings(
    save: str, back: str, release: str, client: Connection, other: Connection
) -> None:
    insert(client, 1)
    client.execute(save)
    insert(client, 2)
    client.execute(back)
    assert ids(client) == [1]
    insert(client, 3)
    client.execute(release)
    with pytest.raises(ProgrammingError, match="no such savepoint"):
        client.execute(back)
    client.commit()
    assert ids(other) == [1, 3]


class TestSavepoints:
    def test_nested(self, client: Connection) -> None:
        for number in (1, 2, 3):
            client.execute(f"SAVEPOINT s{number}")
            insert(client, number)
        client.execute("ROLLBACK TO s2")
        assert ids(client) == [1]
        with pytest.raises(ProgrammingError, match="no such savepoint: s3"):
            client.execute("RELEASE s3")
        client.execute("ROLLBACK TO s2")
        client.execute("RELEASE s1")
        with pytest.raises(ProgrammingError, match="no such savepoint"):
            client.execute("RELEASE s2")
        assert ids(client) == [1]

    def test_duplicate_name_shadows_outer_savepoint(self, client: Connection) -> None:
        for number in (1, 2, 3):
            client.execute("SAVEPOINT s")
            insert(client, number)
        client.execute("ROLLBACK TO s")
        assert ids(client) == [1, 2]
        client.execute("RELEASE s")
        client.execute("ROLLBACK TO s")
        assert ids(client) == [1]
        client.execute("RELEASE s")
        client.execute("ROLLBACK TO s")
        assert ids(client) == []

    def test_savepoint_opens_transaction(self, client: Connection, other: Connection) -> None:
        other.execute("SAVEPOINT s")
        insert(other, 1)
        other.execute("SAVEPOINT s")
        other.execute("RELEASE s")
        assert ids(client) == []
        client.rollback()
        other.execute("RELEASE s")
        assert not other.in_transaction
        assert ids(other) == [1]

    def test_release_does_not_commit_without_autocommit(
        self, client: Connection, other: Connection
    ) -> None:
        client.execute("SAVEPOINT s")
        insert(client, 1)
        client.execute("RELEASE s")
        assert client.in_transaction
        assert ids(other) == []

    def test_reads_after_savepoint_are_validated(
        self, client: Connection, other: Connection
    ) -> None:
        client.execute("INSERT INTO plain VALUES (1, 1)")
        client.execute("SAVEPOINT s")
        ids(client)
        client.execute("ROLLBACK TO s")
        insert(other, 1)
        with pytest.raises(OperationalError, match="changed data that this transaction has read"):
            client.commit()

    @pytest.mark.parametrize("look", ["SELECT count(*) FROM t", "UPDATE t SET a = 2 RETURNING a"])
    def test_rolled_back_read_is_still_validated(
        self, look: str, client: Connection, other: Connection
    ) -> None:
        for change in ("", "INSERT INTO t(a) VALUES (1)"):
            client.execute("SAVEPOINT s")
            client.execute("INSERT INTO u(name) VALUES ('a')")
            query(client, look)
            client.execute("ROLLBACK TO s")
            client.execute("INSERT INTO plain VALUES (1, 1)")
            if not change:
                client.commit()
                continue
            other.execute(change)
            with pytest.raises(SerializationError, match=re.escape(look)):
                client.commit()
        assert query(other, "SELECT name FROM u") == []

    def test_rollback_to_does_not_clear_conflict(
        self, client: Connection, other: Connection
    ) -> None:
        assert query(client, "SELECT count(*) FROM k") == [(0,)]
        other.execute("INSERT INTO k VALUES ('a', 1)")
        insert(other, 1)
        client.execute("SAVEPOINT s")
        with pytest.raises(SerializationError, match="FROM k"):
            client.execute("UPDATE t SET a = 1")
        client.execute("ROLLBACK TO s")
        with pytest.raises(SerializationError, match="FROM k"):
            client.commit()

    def test_read_committed_does_not_validate_undone_write(
        self, connect: Connect, other: Connection
    ) -> None:
        one = connect(isolation_level="READ COMMITTED")
        one.execute("SAVEPOINT s")
        one.execute("UPDATE t SET a = 1")
        one.execute("ROLLBACK TO s")
        one.execute("INSERT INTO plain VALUES (1, 1)")
        insert(other, 1)
        one.commit()
        assert query(other, "SELECT * FROM plain") == [(1, 1)]

    def test_unknown_savepoint_raises(self, client: Connection, other: Connection) -> None:
        for connection in (client, other):
            for sql in ("RELEASE s", "ROLLBACK TO s"):
                with pytest.raises(ProgrammingError, match="no such savepoint"):
                    connection.execute(sql)


SMUGGLED = [
    "INSERT INTO t(id) VALUES (1); COMMIT",
    "SELECT 1; END",
    "SELECT 1;\n--\n;COMMIT;",
    "SELECT 1 /* ; */; COMMIT",
    "CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END; COMMIT",
    "CREATE TRIGGER g AFTER INSERT ON t; COMMIT; SELECT 1; END",
    "CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT CASE 1 WHEN 1 THEN 2 END; END; COMMIT",
    "CREATE TRIGGER g AFTER INSERT ON t BEGIN COMMIT; END",
    "CREATE/**/TEMP/**/TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END; COMMIT",
    "CREATE TABLE trigger (begin); COMMIT",
    "CREATE TABLE z AS SELECT 1; COMMIT; END",
    "EXPLAIN CREATE TRIGGER g AFTER INSERT ON t; COMMIT; SELECT 1; END",
    "EXPLAIN SELECT 1; COMMIT",
    "EXPLAIN COMMIT",
    "EXPLAIN QUERY PLAN COMMIT",
    "\ufeff;\ufeffSELECT 1;COMMIT",
    "SELECT '\\'; COMMIT; --'",
    "SELECT 1 WHERE 'a'';'; COMMIT",
    "SELECT [a]]; COMMIT",
    'SELECT "a"; COMMIT; SELECT "',
    "SELECT `;`; COMMIT",
    "SELECT x'; COMMIT; --'",
    "SELECT 1 -- \r; COMMIT",
    "SELECT 1 --\n; COMMIT",
    "SELECT 1 /*/; COMMIT; /*/",
    "SELECT $a(;COMMIT",
    "SELECT :a::b(x); COMMIT",
    "SELECT #1; COMMIT",
    "WITH w AS (SELECT 1) SELECT * FROM w; COMMIT",
    "PRAGMA user_version; COMMIT",
    "PRAGMA user_version = 1; COMMIT",
    "VALUES (1); COMMIT",
    "\x0b;COMMIT",
    "\x0bCOMMIT",
    "\u00a0COMMIT",
    "COMM\u0131T",
    "SELECT json_extract('{}', 'pyrqlite:abort')",
    "INSERT INTO t(id) VALUES (json_extract('{}', 'pyrqlite:abort'))",
    "SELECT json_extract('{}', 'pyrqlite:conflict:0:')",
    "INSERT OR ROLLBACK INTO u(name) VALUES ('taken')",
    "ATTACH ':memory:' AS x",
    "PRAGMA journal_mode = DELETE",
    "PRAGMA wal_checkpoint",
    "ANALYZE",
    "REINDEX",
]


@pytest.mark.parametrize("after", ["", "CREATE TABLE made (a)"])
def test_setting_pragma_to_current_value_is_allowed(after: str, client: Connection) -> None:
    if after:
        client.execute(after)
    for sql in ("PRAGMA journal_mode=WAL", "pragma main.journal_mode = 'wal'"):
        assert client.execute(sql).fetchall() == [("wal",)]
    for sql in (
        "PRAGMA foreign_keys=OFF",
        "PRAGMA Foreign_Keys(0)",
        'PRAGMA foreign_keys = "no"',
        "PRAGMA foreign_keys=ON",
        "PRAGMA legacy_alter_table = OFF;",
    ):
        assert client.execute(sql).description is None
    for sql in ("PRAGMA foreign_keys=", "PRAGMA writable_schema=ON"):
        with pytest.raises(NotSupportedError, match="cannot be set"):
            client.execute(sql)
    assert client.in_transaction is bool(after)


TUNING = ["synchronous = OFF", "cache_size = -2000", "temp_store(MEMORY)"]


def test_tuning_pragmas_have_no_effect(client: Connection) -> None:
    for setting in TUNING:
        assert client.execute(f"PRAGMA {setting}").description is None
    assert client.execute("PRAGMA wal_checkpoint(FULL)").fetchall() == [(0, -1, -1)]
    assert client.execute("PRAGMA main.journal_mode = DELETE").fetchall() == [("wal",)]
    assert len(client.execute("PRAGMA busy_timeout = 1").fetchall()) == 1
    assert not client.in_transaction


def test_case_sensitive_like(client: Connection) -> None:
    client.execute("INSERT INTO t(id, b) VALUES (1, 'Ab'), (2, 'ab')")
    query = "SELECT id FROM t WHERE b LIKE ?"
    assert client.execute(query, ("a%",)).fetchall() == [(1,), (2,)]
    client.execute("PRAGMA case_sensitive_like = true")
    assert client.execute(query, ("a%",)).fetchall() == [(2,)]
    assert client.execute("DELETE FROM t WHERE b LIKE 'A_'").rowcount == 1
    client.execute("PRAGMA case_sensitive_like = OFF")
    assert client.execute(query, ("A%",)).fetchall() == [(2,)]


def test_query_only(client: Connection) -> None:
    client.execute("PRAGMA query_only = 1")
    for sql in ("DELETE FROM t", "CREATE TABLE made (a)"):
        with pytest.raises(OperationalError, match="readonly"):
            client.execute(sql)
    assert client.execute("SELECT * FROM t").fetchall() == []
    client.execute("PRAGMA query_only = 0")
    client.execute("DELETE FROM t")


FOLDERS = """
CREATE TABLE folder (id INT PRIMARY KEY, up INT, name TEXT CHECK (name NOT LIKE '%/%'), size INT, seen INT);
CREATE TABLE note (id INT PRIMARY KEY ON CONFLICT REPLACE, name TEXT);
CREATE TABLE code (name TEXT CHECK (name LIKE 'X%'));
INSERT INTO folder (id, up) VALUES (1, NULL), (2, 1), (3, 2);
CREATE TRIGGER touch AFTER UPDATE OF name ON folder BEGIN UPDATE folder SET seen = 1 WHERE id = new.id; END
"""


@pytest.mark.parametrize(
    ("setting", "definition", "sql"),
    [
        (
            "case_sensitive_like",
            "TRIGGER it AFTER INSERT ON note WHEN new.name LIKE 'a%' BEGIN DELETE FROM code; END",
            "INSERT INTO note VALUES (1, 'A')",
        ),
        (
            "case_sensitive_like",
            "VIEW it AS SELECT * FROM note WHERE like('a%', name)",
            "SELECT * FROM it",
        ),
    ],
)
def test_statement_is_rejected_if_schema_would_ignore_setting(
    client: Connection, setting: str, definition: str, sql: str
) -> None:
    client.executescript(f"{FOLDERS}; PRAGMA {setting} = ON")
    refused = pytest.raises(NotSupportedError, match=rf"\bit\b.*{setting} = OFF")
    with refused:
        client.executescript(f"CREATE {definition}; {sql}")
    client.execute(f"CREATE {definition}")
    for _ in ("before its commit", "after it"):
        with refused:
            client.execute(sql)
        assert client.execute("UPDATE folder SET name = 'b' WHERE id = 2").rowcount == 1
        client.commit()


def test_case_sensitive_like_in_a_check(client: Connection) -> None:
    client.executescript(f"{FOLDERS}; PRAGMA case_sensitive_like = ON")
    with pytest.raises(NotSupportedError, match="LIKE in code"):
        client.execute("INSERT INTO code VALUES ('x')")
    assert client.execute("SELECT * FROM code").fetchall() == []


def test_settings_in_a_script(client: Connection) -> None:
    settings = [*TUNING, "journal_mode=WAL", "busy_timeout = 1", "foreign_keys = 0", "user_version"]
    script = "; ".join([f"PRAGMA {setting}" for setting in settings])
    client.executescript(f"{script}; CREATE TABLE made (a); PRAGMA table_info(made)")
    assert client.execute("SELECT * FROM made").fetchall() == []
    with pytest.raises(NotSupportedError, match="cannot be set"):
        client.executescript("CREATE TABLE other (a); PRAGMA ignore_check_constraints = ON")


def failure(run: Callable[[], object]) -> Exception | None:
    """Call `run` and return its exception, if any."""
    try:
        run()
    except Exception as error:
        return error
    return None


@pytest.fixture
def prepared_connection(client: Connection, other: Connection) -> Connection:
    other.execute("INSERT INTO u(name) VALUES ('taken')")
    other.execute('CREATE TABLE "trigger" (x)')
    return client


@pytest.mark.parametrize("sql", SMUGGLED)
def test_hidden_transaction_control_cannot_commit_dry_run(
    sql: str, prepared_connection: Connection, other: Connection
) -> None:
    """Whatever the SQL contains, the transaction's earlier writes are not applied."""
    insert(prepared_connection, 100)
    for text in (sql, f"{sql} "):
        error = failure(lambda text=text: prepared_connection.execute(text))  # type: ignore[misc]
        assert "may have been applied" not in str(error)
        assert prepared_connection.in_transaction is (
            prepared_connection._session.transaction is not None
        )
        assert ids(other) == []
    prepared_connection.rollback()
    assert ids(other) == []


@pytest.mark.parametrize("sql", SMUGGLED)
def test_hidden_transaction_control_cannot_split_commit(
    sql: str, prepared_connection: Connection, other: Connection
) -> None:
    """A pipeline runs nothing before the commit, which applies all of its statements or none."""

    def run() -> None:
        with prepared_connection.pipeline():
            insert(prepared_connection, 100)
            prepared_connection.execute(sql)
            insert(prepared_connection, 101)
            insert(prepared_connection, 101)
        prepared_connection.commit()

    assert failure(run) is not None
    assert ids(other) == []
