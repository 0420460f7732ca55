"""The driver handles every spelling of BEGIN, COMMIT, ROLLBACK and SAVEPOINT on the client."""

from __future__ import annotations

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
from tests.support.io_modes import sync_only
from tests.transactions.clients import Connect, counting, query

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
def test_begin_opens(begin: str, other: Connection, one: Connection) -> None:
    recorder = counting(other)
    other.execute(begin)
    assert bool(recorder.requests) is ("IMM" in begin or "EXCL" in begin)  # these take the lock
    insert(other, 1)
    assert ids(one) == []
    one.rollback()
    with pytest.raises(OperationalError, match="within a transaction"):
        other.execute("BEGIN")
    other.execute("COMMIT")
    assert ids(other) == [1]


@pytest.mark.parametrize("commit", COMMITS)
def test_commit_commits(commit: str, one: Connection, other: Connection) -> None:
    insert(one, 1)
    one.execute(commit)
    assert not one.in_transaction
    assert ids(other) == [1]
    with pytest.raises(OperationalError, match="no transaction is active"):
        other.execute(commit)


@pytest.mark.parametrize("rollback", ROLLBACKS)
def test_rollback_rolls_back(rollback: str, one: Connection, other: Connection) -> None:
    insert(one, 1)
    one.execute(rollback)
    assert not one.in_transaction
    one.commit()
    assert ids(other) == []
    with pytest.raises(OperationalError, match="no transaction is active"):
        other.execute(rollback)


@pytest.mark.parametrize(
    "sql",
    ["BEGIN SOMETHING", "COMMIT 1", "COMMIT TO x", "ROLLBACK TO", "SAVEPOINT", "SAVEPOINT a b",
     "RELEASE", "ROLLBACK TO SAVEPOINT 1", "WITH w AS (SELECT 1) COMMIT", "SAVEPOINT 5"],
)  # fmt: skip
def test_malformed_statement_raises_and_changes_nothing(sql: str, one: Connection) -> None:
    insert(one, 1)
    one.execute("SAVEPOINT x")
    with pytest.raises(ProgrammingError):
        one.execute(sql)
    assert one.in_transaction
    assert ids(one) == [1]


@pytest.mark.parametrize(
    ("save", "back", "release"),
    [("SAVEPOINT s", "ROLLBACK TO s", "RELEASE s"),
     ('savepoint "S";', "rollback to savepoint [s]", "release savepoint `s`"),
     ("SAVEPOINT 's'", "ROLLBACK TRANSACTION TO SAVEPOINT S", "RELEASE SAVEPOINT 's'"),
     ("/*1*/SAVEPOINT/*2*/s", "ROLLBACK TRANSACTION named TO s", "RELEASE--\ns")],
)  # fmt: skip
def test_savepoint_spellings(
    save: str, back: str, release: str, one: Connection, other: Connection
) -> None:
    insert(one, 1)
    one.execute(save)
    insert(one, 2)
    one.execute(back)
    assert ids(one) == [1]
    insert(one, 3)
    one.execute(release)
    with pytest.raises(ProgrammingError, match="no such savepoint"):
        one.execute(back)
    one.commit()
    assert ids(other) == [1, 3]


class TestSavepoints:
    def test_nested(self, one: Connection) -> None:
        for number in (1, 2, 3):
            one.execute(f"SAVEPOINT s{number}")
            insert(one, number)
        one.execute("ROLLBACK TO s2")
        assert ids(one) == [1]
        with pytest.raises(ProgrammingError, match="no such savepoint: s3"):
            one.execute("RELEASE s3")
        one.execute("ROLLBACK TO s2")
        one.execute("RELEASE s1")
        with pytest.raises(ProgrammingError, match="no such savepoint"):
            one.execute("RELEASE s2")
        assert ids(one) == [1]

    def test_duplicate_name_shadows_outer_savepoint(self, one: Connection) -> None:
        for number in (1, 2, 3):
            one.execute("SAVEPOINT s")
            insert(one, number)
        one.execute("ROLLBACK TO s")
        assert ids(one) == [1, 2]
        one.execute("RELEASE s")
        one.execute("ROLLBACK TO s")
        assert ids(one) == [1]
        one.execute("RELEASE s")
        one.execute("ROLLBACK TO s")
        assert ids(one) == []

    def test_savepoint_opens_transaction(self, one: Connection, other: Connection) -> None:
        other.execute("SAVEPOINT s")
        insert(other, 1)
        other.execute("SAVEPOINT s")
        other.execute("RELEASE s")
        assert ids(one) == []
        one.rollback()
        other.execute("RELEASE s")
        assert not other.in_transaction
        assert ids(other) == [1]

    def test_release_does_not_commit_without_autocommit(
        self, one: Connection, other: Connection
    ) -> None:
        one.execute("SAVEPOINT s")
        insert(one, 1)
        one.execute("RELEASE s")
        assert one.in_transaction
        assert ids(other) == []

    def test_reads_after_savepoint_are_validated(self, one: Connection, other: Connection) -> None:
        one.execute("INSERT INTO plain VALUES (1, 1)")
        one.execute("SAVEPOINT s")
        ids(one)
        one.execute("ROLLBACK TO s")
        insert(other, 1)
        with pytest.raises(OperationalError, match="changed data that this transaction has read"):
            one.commit()

    @pytest.mark.parametrize("look", ["SELECT count(*) FROM t", "UPDATE t SET a = 2 RETURNING a"])
    def test_rolled_back_read_is_still_validated(
        self, look: str, one: Connection, other: Connection
    ) -> None:
        for change in ("", "INSERT INTO t(a) VALUES (1)"):
            one.execute("SAVEPOINT s")
            one.execute("INSERT INTO u(name) VALUES ('a')")
            query(one, look)
            one.execute("ROLLBACK TO s")
            one.execute("INSERT INTO plain VALUES (1, 1)")
            if not change:
                one.commit()
                continue
            other.execute(change)
            with pytest.raises(SerializationError, match=re.escape(look)):
                one.commit()
        assert query(other, "SELECT name FROM u") == []

    def test_rollback_to_does_not_clear_conflict(self, one: Connection, other: Connection) -> None:
        assert query(one, "SELECT count(*) FROM k") == [(0,)]
        other.execute("INSERT INTO k VALUES ('a', 1)")
        insert(other, 1)
        one.execute("SAVEPOINT s")
        with pytest.raises(SerializationError, match="FROM k"):
            one.execute("UPDATE t SET a = 1")
        one.execute("ROLLBACK TO s")
        with pytest.raises(SerializationError, match="FROM k"):
            one.commit()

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

    def test_unknown_savepoint_raises(self, one: Connection, other: Connection) -> None:
        for connection in (one, other):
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
def test_setting_pragma_to_current_value_is_allowed(after: str, one: Connection) -> None:
    if after:
        one.execute(after)
    for sql in ("PRAGMA journal_mode=WAL", "pragma main.journal_mode = 'wal'"):
        assert one.execute(sql).fetchall() == [("wal",)]
    for sql in (
        "PRAGMA foreign_keys=OFF",
        "PRAGMA Foreign_Keys(0)",
        'PRAGMA foreign_keys = "no"',
        "PRAGMA legacy_alter_table = OFF;",
    ):
        assert one.execute(sql).description is None
    for sql in (
        "PRAGMA foreign_keys=ON",
        "PRAGMA foreign_keys=",
        "PRAGMA foreign_keys(1)",
        "PRAGMA foreign_keys='perhaps'",
        "PRAGMA writable_schema=ON",
    ):
        with pytest.raises(NotSupportedError, match="cannot be set"):
            one.execute(sql)
    assert one.in_transaction is bool(after)


TUNING = ["synchronous = OFF", "cache_size = -2000", "temp_store(MEMORY)"]


def test_tuning_pragmas_have_no_effect(one: Connection) -> None:
    for setting in TUNING:
        assert one.execute(f"PRAGMA {setting}").description is None
    assert one.execute("PRAGMA wal_checkpoint(FULL)").fetchall() == [(0, -1, -1)]
    assert one.execute("PRAGMA main.journal_mode = DELETE").fetchall() == [("wal",)]
    assert len(one.execute("PRAGMA busy_timeout = 1").fetchall()) == 1
    assert not one.in_transaction


def test_case_sensitive_like(one: Connection) -> None:
    one.execute("INSERT INTO t(id, b) VALUES (1, 'Ab'), (2, 'ab')")
    query = "SELECT id FROM t WHERE b LIKE ?"
    assert one.execute(query, ("a%",)).fetchall() == [(1,), (2,)]
    one.execute("PRAGMA case_sensitive_like = true")
    assert one.execute(query, ("a%",)).fetchall() == [(2,)]
    assert one.execute("DELETE FROM t WHERE b LIKE 'A_'").rowcount == 1
    one.execute("PRAGMA case_sensitive_like = OFF")
    assert one.execute(query, ("A%",)).fetchall() == [(2,)]


def test_query_only(one: Connection) -> None:
    one.execute("PRAGMA query_only = 1")
    for sql in ("DELETE FROM t", "CREATE TABLE made (a)"):
        with pytest.raises(OperationalError, match="readonly"):
            one.execute(sql)
    assert one.execute("SELECT * FROM t").fetchall() == []
    one.execute("PRAGMA query_only = 0")
    one.execute("DELETE FROM t")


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
    one: Connection, setting: str, definition: str, sql: str
) -> None:
    one.executescript(f"{FOLDERS}; PRAGMA {setting} = ON")
    refused = pytest.raises(NotSupportedError, match=rf"\bit\b.*{setting} = OFF")
    with refused:
        one.executescript(f"CREATE {definition}; {sql}")
    one.execute(f"CREATE {definition}")
    for _ in ("before its commit", "after it"):
        with refused:
            one.execute(sql)
        assert one.execute("UPDATE folder SET name = 'b' WHERE id = 2").rowcount == 1
        one.commit()


def test_case_sensitive_like_in_a_check(one: Connection) -> None:
    one.executescript(f"{FOLDERS}; PRAGMA case_sensitive_like = ON")
    with pytest.raises(NotSupportedError, match="LIKE in code"):
        one.execute("INSERT INTO code VALUES ('x')")
    assert one.execute("SELECT * FROM code").fetchall() == []


def test_settings_in_a_script(one: Connection) -> None:
    settings = [*TUNING, "journal_mode=WAL", "busy_timeout = 1", "foreign_keys = 0", "user_version"]
    script = "; ".join([f"PRAGMA {setting}" for setting in settings])
    one.executescript(f"{script}; CREATE TABLE made (a); PRAGMA table_info(made)")
    assert one.execute("SELECT * FROM made").fetchall() == []
    with pytest.raises(NotSupportedError, match="-fk"):
        one.executescript("CREATE TABLE other (a); PRAGMA foreign_keys = ON")


def failure(run: Callable[[], object]) -> Exception | None:
    """Call `run` and return its exception, if any."""
    try:
        run()
    except Exception as error:
        return error
    return None


@pytest.fixture
def prepared(one: Connection, other: Connection) -> Connection:
    other.execute("INSERT INTO u(name) VALUES ('taken')")
    other.execute('CREATE TABLE "trigger" (x)')
    return one


@pytest.mark.parametrize("sql", SMUGGLED)
def test_hidden_transaction_control_cannot_commit_dry_run(
    sql: str, prepared: Connection, other: Connection
) -> None:
    """Whatever the SQL contains, the transaction's earlier writes are not applied."""
    insert(prepared, 100)
    for text in (sql, f"{sql} "):
        error = failure(lambda text=text: prepared.execute(text))  # type: ignore[misc]
        assert "may have been applied" not in str(error)
        assert prepared.in_transaction is (prepared._session.transaction is not None)
        assert ids(other) == []
    prepared.rollback()
    assert ids(other) == []


@pytest.mark.parametrize("sql", SMUGGLED)
def test_hidden_transaction_control_cannot_split_commit(
    sql: str, prepared: Connection, other: Connection
) -> None:
    """A pipeline runs nothing before the commit, which applies all of its statements or none."""

    def run() -> None:
        with prepared.pipeline():
            insert(prepared, 100)
            prepared.execute(sql)
            insert(prepared, 101)
            insert(prepared, 101)
        prepared.commit()

    assert failure(run) is not None
    assert ids(other) == []
