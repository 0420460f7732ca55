"""An INSERT of many rows runs on the plan of its first row, and has the same result as in SQLite."""

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite._sql import statement
from pyrqlite._sql.repeated_rows import first_row
from pyrqlite._sql.tokenizer import Token, significant
from tests.support.clients import as_process
from tests.support.io_modes import IOMode

Rows = Sequence[tuple[Any, Any]]

KEYED = "(id INTEGER PRIMARY KEY, a UNIQUE, b REFERENCES parent)"
TREE = "(a INTEGER PRIMARY KEY, b REFERENCES t)"
TABLES = [
    KEYED,
    TREE,
    "(id INTEGER PRIMARY KEY AUTOINCREMENT, a, b NOT NULL)",
    "(a TEXT CHECK (a <> ''), b REAL)",
    "(a, b, PRIMARY KEY (a, b)) WITHOUT ROWID",
    "(a INTEGER PRIMARY KEY, b INT) STRICT",
    "(a UNIQUE ON CONFLICT IGNORE, b)",
    "(id INTEGER PRIMARY KEY, a, b, uuid UNIQUE DEFAULT (hex(randomblob(16))))",
]
ODD = [None, 0.1, 2**63 - 1, b"\0\xff", "x'00'", "a\0b", "é'\"", "[1]", True, b""]
PARENT_LAST = [(40 - n, 1) for n in range(40)]
DATA: list[Rows] = [
    PARENT_LAST,
    [(1, 99), *PARENT_LAST],  # an orphan, and later a duplicate
    list(enumerate(ODD * 4, 1)),
    [(n + 1, float("inf")) for n in range(40)],
]


def insert(db: Any, rows: Rows, tail: str = "") -> Any:
    sql = f"INSERT INTO t(a, b) VALUES {', '.join(['(?, ?)'] * len(rows))} {tail}"
    return db.execute(sql, [value for row in rows for value in row])


def create(db: Any, table: str) -> None:
    db.execute("PRAGMA foreign_keys = ON")
    db.executescript(
        "CREATE TABLE IF NOT EXISTS parent(id INTEGER PRIMARY KEY); INSERT OR IGNORE INTO parent VALUES (1);"
        f"DROP TABLE IF EXISTS t; CREATE TABLE t{table}"
    )


def observe(db: Any, table: str, rows: Rows, tail: str, begins: bool) -> list[Any]:
    create(db, table)
    if begins:
        db.execute("BEGIN")
    has_rowid, cursor = "WITHOUT" not in table, None
    try:
        cursor = insert(db, rows, tail)
        seen = [tail and cursor.fetchall(), tail and [column[0] for column in cursor.description]]
        seen += [cursor.rowcount, db.execute("SELECT changes()").fetchall()]
        seen += [has_rowid and db.execute("SELECT last_insert_rowid()").fetchall()]
    except (sqlite3.IntegrityError, pyrqlite.IntegrityError) as error:
        seen = [str(error)]
    db.commit()
    stored = db.execute(f"SELECT {'rowid, ' * has_rowid}a, b FROM t ORDER BY 1, 2").fetchall()
    return [*seen, has_rowid and cursor and cursor.lastrowid, stored]


def compare(db: Any, table: str, rows: Rows, returning: str = "RETURNING t.a, b AS c") -> None:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as oracle:
        for tail in ("", returning):
            for begins in (False, True):
                case = table, rows, tail, begins
                assert observe(db, *case) == observe(oracle, *case), (table, tail, begins)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning")
def test_results_match_sqlite(fk_server: str) -> None:
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as db:
        for table in TABLES:
            for rows in DATA:
                compare(db, table, rows)
        compare(db, KEYED, [(n, 1) for n in range(2100)], "RETURNING id")


def test_a_duplicate_is_reported_before_an_orphan(fk_server: str) -> None:
    with closing(pyrqlite.sqlite3.connect(fk_server, isolation_level=None)) as db:
        compare(db, KEYED, DATA[1])


@pytest.mark.usefixtures("without_sandbox")
def test_dry_runs_match_sqlite(server: Any, io_mode: IOMode) -> None:
    with closing(io_mode.connect(server.url, autocommit=True)) as db:
        for table in ("(id INTEGER PRIMARY KEY, a, b)", "(a INTEGER PRIMARY KEY, b)"):
            for tail in ("", "RETURNING *"):
                db.executescript(f"DROP TABLE IF EXISTS t; CREATE TABLE t{table}")
                db.execute("BEGIN")
                cursor = insert(db, [(n + 1, n) for n in range(40)], tail)
                assert (cursor.rowcount, cursor.lastrowid) == (40, 40)
                db.commit()
                assert not tail or cursor.fetchall() == db.execute("SELECT * FROM t").fetchall()


@pytest.mark.parametrize("connect", [pyrqlite.connect, pyrqlite.sqlite3.connect])
def test_only_one_row_is_parsed(server: Any, connect: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    parsed = []

    def record(sql: str) -> list[Token]:
        parsed.append(sql)
        return significant(sql)

    monkeypatch.setattr(statement, "significant", record)
    with closing(connect(server.url, autocommit=True)) as db:
        db.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, a, b)")
        for size, begins in enumerate((False, True, False), 101):
            if begins:
                db.execute("BEGIN")
            rows = [(n, size) for n in range(size)]
            last = insert(db, rows).lastrowid
            keys = insert(db, rows, "RETURNING id").fetchall()
            if begins:
                db.execute("COMMIT")
            stored = db.execute("SELECT id FROM t WHERE b = ? ORDER BY id", (size,)).fetchall()
            assert stored[size - 1 :] == [(last,), *keys]
    assert not [sql for sql in parsed if sql.count("?") > 100]


@pytest.mark.parametrize("begins", [False, True])
def test_another_client_adds_a_foreign_key(fk_server: str, begins: bool) -> None:
    with (
        closing(pyrqlite.connect(fk_server, autocommit=True)) as db,
        closing(pyrqlite.connect(fk_server, autocommit=True, **as_process(1))) as other,
    ):
        create(db, "(a INTEGER PRIMARY KEY, b)")
        insert(db, PARENT_LAST)
        create(other, TREE)
        if begins:
            db.execute("BEGIN")
        cursor = insert(db, PARENT_LAST, "RETURNING a")
        assert cursor.fetchall() == [(a,) for a, _ in PARENT_LAST]
        db.commit()
        assert other.execute("SELECT count(*) FROM t").fetchone() == (40,)


def test_a_temporary_table_hides_the_main_one(server: Any) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as db:
        db.execute("CREATE TABLE t(a, b)")
        db.execute("CREATE TEMP TABLE t(a, b)")
        assert insert(db, PARENT_LAST, "RETURNING *").fetchall() == PARENT_LAST
        assert db.execute("SELECT changes(), count(*) FROM main.t").fetchone() == (40, 0)


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT OR FAIL INTO t VALUES {}",
        "INSERT OR ROLLBACK INTO t VALUES {}",
        "INSERT INTO t VALUES {} ON CONFLICT DO UPDATE SET b = :b",
        "INSERT INTO t VALUES {} ON CONFLICT DO UPDATE SET b = 1 WHERE a LIKE 'x'",
        "INSERT INTO t VALUES {} RETURNING (SELECT count(*) FROM t)",
        "INSERT INTO t VALUES {} UNION SELECT 1, 2",
        "INSERT INTO t VALUES (1, 2), {}",
        "INSERT INTO t VALUES {}, (1, 2)",
        "INSERT INTO t VALUES (1, 2) -- {}",
        "INSERT INTO t VALUES ('{}')",
        "INSERT INTO t SELECT DISTINCT * FROM (VALUES {})",
        "VALUES {}",
    ],
)
def test_other_statements_are_not_reduced(sql: str) -> None:
    assert first_row(sql.format(", ".join(["(?, ?)"] * 40)), [0] * 80) is None


def test_queued_rows_are_one_statement(url: str) -> None:
    sql = f"INSERT INTO parent VALUES {', '.join(['(?)'] * 80)}"
    with closing(pyrqlite.connect(url, autocommit=True)) as db:
        create(db, TREE)
        db.execute(sql, list(range(80, 0, -1)), queue=True)  # the last row is a duplicate
        db.execute("INSERT INTO parent VALUES (99)", queue=True, wait=True)

        assert db.execute("SELECT id FROM parent").fetchall() == [(1,), (99,)]


def test_failed_insert_keeps_the_counters_known(url: str) -> None:
    def counters(db: Any) -> Any:
        db.execute("CREATE TABLE t (a PRIMARY KEY, b) WITHOUT ROWID")
        insert(db, [(77, 1)])
        with pytest.raises(sqlite3.IntegrityError):
            insert(db, [*PARENT_LAST, (1, 1)])
        return db.execute("SELECT changes(), total_changes()").fetchall()

    with (
        closing(pyrqlite.connect(url, autocommit=True)) as db,
        closing(sqlite3.connect(":memory:", isolation_level=None)) as oracle,
    ):
        assert counters(db) == counters(oracle)


def test_batch_without_returning_has_counts_but_no_columns(url: str) -> None:
    with closing(pyrqlite.connect(url, autocommit=True)) as db:
        create(db, TREE)
        cursor = db.executemany("INSERT INTO t VALUES (?, NULL)", [(1,), (2,)], returning=True)

        assert [(part.rowcount, part.description) for part in cursor.results()] == [(1, None)] * 2


def test_queued_rows_with_a_random_default_are_refused(url: str) -> None:
    with closing(pyrqlite.connect(url, autocommit=True)) as db:
        create(db, "(a, b DEFAULT (random()))")
        db.execute("INSERT INTO parent VALUES (2)")

        with pytest.raises(pyrqlite.NotSupportedError, match="random"):
            db.execute("INSERT INTO t (a) SELECT id FROM parent", queue=True)
