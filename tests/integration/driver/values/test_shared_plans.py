"""Writes that share a plan have SQLite's results: rows with expressions, upserts, and scripts."""

import random
import sqlite3
from contextlib import closing

import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite._plan import plan as plan_module
from pyrqlite._sql import statement as statement_module
from tests.support import io_modes
from tests.support.clients import as_process

UUID = "(lower(hex(randomblob(6)) || substr('89ab', 1 + (random() & 3), 1)))"
NOW = "(strftime('%Y-%m-%d %H:%M:%f', 'NOW'))"
STAMPS = f"token UNIQUE DEFAULT {UUID}, at DEFAULT {NOW}"
TABLES = [
    f"(id INTEGER PRIMARY KEY, a UNIQUE, b REFERENCES parent, {STAMPS})",
    f"(id INTEGER PRIMARY KEY AUTOINCREMENT, a UNIQUE, b NOT NULL, {STAMPS})",
    f"(a TEXT PRIMARY KEY, b CHECK (b < 900), {STAMPS})",
    f"(a, b, {STAMPS}, PRIMARY KEY (a)) WITHOUT ROWID",
    f"(a INTEGER PRIMARY KEY, b REFERENCES t, {STAMPS})",
    "(id INTEGER PRIMARY KEY, a UNIQUE, b, token DEFAULT (random()), at DEFAULT (CAST(unixepoch() AS TEXT)))",
]
ROWS = [
    "(?, ?)",
    "(?, ?)",
    "(abs(?), CAST(? AS INTEGER))",
    "(?, ? + length(hex(randomblob(4))) + (random() & 0))",
    "(?, length(CURRENT_TIMESTAMP) + ?)",
    "(?, length(date(2460000 + ?)))",
    "(?, (SELECT count(*) + ? FROM t))",
    "(?, length('), (' || ?))",
    "(?, ? = 1)",
]
FORMS = [
    ("INSERT", ""),
    ("INSERT OR IGNORE", ""),
    ("REPLACE", ""),
    ("INSERT", "ON CONFLICT DO NOTHING"),
    ("INSERT", "ON CONFLICT (a) DO UPDATE SET b = excluded.b + t.b, at = CURRENT_TIMESTAMP"),
    ("INSERT", "ON CONFLICT (a) DO UPDATE SET b = 2 WHERE t.a > 5"),
]
ROUNDS = 15


@pytest.fixture(params=["sync", "asyncio", "sqlite3"])
def db(request, url):
    connect = {
        "sync": pyrqlite.connect,
        "asyncio": io_modes.connect,
        "sqlite3": pyrqlite.sqlite3.connect,
    }[request.param]
    with closing(connect(url, autocommit=True)) as connection:
        yield connection


@pytest.fixture
def oracle():
    with closing(sqlite3.connect(":memory:", autocommit=True)) as connection:
        yield connection


def create(db, table, *, has_keys=False):
    db.execute("PRAGMA foreign_keys = OFF")
    db.executescript(
        "CREATE TABLE IF NOT EXISTS parent(id INTEGER PRIMARY KEY);"
        "REPLACE INTO parent VALUES (1), (2), (9), (10), (20);"
        f"DROP TABLE IF EXISTS t; CREATE TABLE t{table}; INSERT INTO t(a, b) VALUES (1, 1), (7, 1)"
    )
    db.execute(f"PRAGMA foreign_keys = {has_keys}")


def many(row, count):
    return ", ".join([row] * count)


def observe(db, sql, values, *, begins, has_rowid):
    if begins:
        db.execute("BEGIN")
    try:
        cursor = db.execute(sql, values)
        returned = cursor.fetchall() if "RETURNING" in sql else []
        seen = [[row[:2] for row in returned], cursor.rowcount]
        seen += db.execute("SELECT changes()").fetchall()
        # In autocommit mode, the last rowid is refused after an upsert with RETURNING.
        if has_rowid and not ("DO UPDATE" in sql and "RETURNING" in sql):
            seen += db.execute("SELECT a FROM t WHERE rowid = last_insert_rowid()").fetchall()
    except (sqlite3.IntegrityError, pyrqlite.IntegrityError) as error:
        returned = []
        seen = [str(error)]
    if begins:
        db.execute("COMMIT")

    stored = db.execute("SELECT a, b, token, at FROM t ORDER BY a").fetchall()
    assert len({row[2] for row in stored}) == len(stored)
    assert all(row[3] for row in stored)
    assert {row[0]: row for row in returned}.items() <= {row[0]: row for row in stored}.items()
    return [*seen, [row[:2] for row in stored]]


def compare_inserts(db, oracle, seed):
    draw = random.Random(seed)
    for _ in range(ROUNDS):
        table = draw.choice(TABLES)
        verb, clause = draw.choice(FORMS)
        count = draw.choice([1, 40, 40, 45])
        keys = draw.choice([range(10, 10 + count), draw.choices(range(1, 30), k=count)])
        others = draw.choice([[1], [1, 2], [1] * 30 + [999, None]])
        values = [value for key in keys for value in (key, draw.choice(others))]
        returning = draw.choice(["", "RETURNING a, b, token, at"])
        sql = f"{verb} INTO t(a, b) VALUES {many(draw.choice(ROWS), count)} {clause} {returning}"
        begins = draw.random() < 0.5
        has_keys = draw.random() < 0.5

        seen = []
        for connection in (db, oracle):
            create(connection, table, has_keys=has_keys)
            has_rowid = "WITHOUT" not in table
            seen.append(observe(connection, sql, values, begins=begins, has_rowid=has_rowid))
        assert seen[0] == seen[1], (table, sql, begins, has_keys)


@pytest.mark.every_case
@pytest.mark.filterwarnings("ignore::pyrqlite.PerformanceWarning")
def test_inserts_match_sqlite(db, oracle):
    compare_inserts(db, oracle, type(db).__module__)


@pytest.mark.filterwarnings("ignore::pyrqlite.PerformanceWarning")
def test_inserts_match_sqlite_with_the_fk_flag(fk_server, io_mode, oracle):
    with closing(io_mode.connect(fk_server, autocommit=True)) as db:
        compare_inserts(db, oracle, io_mode.name)


@pytest.mark.usefixtures("without_sandbox")
def test_upsert_with_returning_commits_after_a_dry_run(url, oracle):
    sql = f"INSERT INTO t(a, b) VALUES {many('(?, ?)', 40)} {FORMS[5][1]} RETURNING a, b, token, at"
    with closing(pyrqlite.sqlite3.connect(url, autocommit=True)) as db:
        seen = []
        for connection in (db, oracle):
            create(connection, TABLES[0])
            seen.append(observe(connection, sql, list(range(1, 81)), begins=True, has_rowid=True))
        assert seen[0] == seen[1]


@pytest.fixture
def parsed(monkeypatch):
    """The SQL that the driver has tokenized."""
    texts = []
    significant = statement_module.significant
    monkeypatch.setattr(
        statement_module, "significant", lambda sql: texts.append(sql) or significant(sql)
    )
    return texts


@pytest.fixture
def planned(monkeypatch):
    """The statements whose determinism the driver has analyzed."""
    statements = []
    plan_constants = plan_module.plan_constants

    def record(statement, *arguments):
        statements.append(statement)
        return plan_constants(statement, *arguments)

    monkeypatch.setattr(plan_module, "plan_constants", record)
    return statements


def sent_bytes(calls):
    return sum(request.sent_bytes for call in calls for request in call.requests)


@pytest.mark.every_case
@pytest.mark.parametrize("begins", [False, True])
def test_rows_are_neither_parsed_nor_sent_as_sql(url, calls, parsed, begins, monkeypatch):
    monkeypatch.setattr(
        "pyrqlite._base.instrumentation.verb_of", str
    )  # it parses, for the listener
    with closing(pyrqlite.connect(url, autocommit=True)) as db:
        for table in (TABLES[0], TABLES[5]):
            create(db, table)
            for number, (verb, clause) in enumerate(FORMS):
                rows = many(ROWS[number % 5], 300)
                calls.clear()
                if begins:
                    db.execute("BEGIN")
                sql = f"{verb} INTO t(a, b) VALUES {rows} {clause} RETURNING token"
                tokens = db.execute(sql, list(range(1000 * number + 10, 1000 * number + 610)))
                db.commit()

                assert len(set(tokens.fetchall())) == 300
                assert sent_bytes(calls) < 300 * 150, (verb, clause)
    assert max(sql.count("?") for sql in parsed) < 100


@pytest.mark.parametrize("begins", [False, True])
def test_loop_with_random_and_clock_defaults_keeps_its_plan(url, parsed, begins):
    with closing(pyrqlite.connect(url, autocommit=True)) as db:
        create(db, TABLES[0])
        if begins:
            db.execute("BEGIN")
        parsed.clear()
        sql = "INSERT INTO t(a, b) VALUES (?, 1) RETURNING token, at"
        returned = [db.execute(sql, (key,)).fetchone() for key in range(10, 70)]
        db.commit()

        assert len(parsed) < 30
        assert len({token for token, _ in returned}) == 60
        assert db.execute("SELECT token, at FROM t WHERE a >= 10 ORDER BY a").fetchall() == returned


def test_random_size_of_a_blob_is_refused(url):
    with closing(pyrqlite.connect(url, autocommit=True)) as db:
        create(db, "(a, b)")
        with pytest.raises(pyrqlite.NotSupportedError, match="randomblob"):
            db.execute("INSERT INTO t VALUES (?, randomblob(random() & 7))", (1,))


@pytest.mark.parametrize("like", ["? LIKE 'A'", "like('A', ?)"])
def test_rows_follow_case_sensitive_like(url, like):
    with closing(pyrqlite.connect(url, autocommit=True)) as db:
        db.execute("CREATE TABLE t(a)")
        db.execute("PRAGMA case_sensitive_like = ON")
        db.execute(f"INSERT INTO t VALUES {many(f'({like})', 80)}", ["a", "A"] * 40)

        assert db.execute("SELECT sum(a) FROM t").fetchone() == (40,)


def test_one_row_can_ask_for_subseconds(url):
    with closing(pyrqlite.connect(url, autocommit=True)) as db:
        db.execute("CREATE TABLE t(a)")
        db.execute(f"INSERT INTO t VALUES {many('(datetime(?))', 80)}", ["subsec", "now"] * 40)

        assert db.execute("SELECT length(a) FROM t").fetchall() == [(23,), (19,)] * 40


@pytest.mark.parametrize(("verb", "clause"), FORMS[1:5])
@pytest.mark.parametrize("table", TABLES[:2])
def test_upsert_spares_a_row_that_took_its_key(url, table, verb, clause):
    with (
        closing(pyrqlite.connect(url, autocommit=True)) as db,
        closing(pyrqlite.connect(url, autocommit=True, **as_process(1))) as other,
    ):
        create(db, table)
        db.execute("BEGIN")
        sql = f"{verb} INTO t(a, b) VALUES {many('(?, ?)', 40)} {clause} RETURNING id"
        [key] = db.execute(sql, list(range(100, 180))).fetchall()[20]
        other.execute("INSERT INTO t(id, a, b) VALUES (?, 'other', 1)", (key,))
        with pytest.raises(pyrqlite.SerializationError):
            db.commit()

        assert other.execute("SELECT id, a FROM t WHERE id > 2").fetchall() == [(key, "other")]


# Scripts

LITERALS = ["1", "-7", "0.1", "1e3", "NULL", "x'6162'", "'it''s'", "'x''00'''", "'a = 1 ?'", "'é'"]
WRITES = [
    "INSERT INTO t(a, b) VALUES ({key}, {value})",
    "INSERT OR IGNORE INTO t(id, a, b) VALUES (NULL, {key}, {value})",
    "REPLACE INTO t(id, a, b) VALUES ({key} + 500, -{key}, {value})",
    "UPDATE t SET b = {value} WHERE a = {key} - 1",
    "UPDATE t SET b = quote(b) || {value}, at = CURRENT_TIMESTAMP WHERE a > {key} - 3",
    "UPDATE t SET b = length('a=' || 'b') -{key} /* = 1 */ WHERE a <= 7",
    "DELETE FROM t WHERE a = {key} - 9 AND b <> {value}",
]


@pytest.mark.parametrize("table", [TABLES[0], "(id INTEGER PRIMARY KEY, a, b, token, at)"])
def test_script_matches_sqlite(db, oracle, table):
    draw = random.Random(table)
    writes = [
        draw.choice(WRITES).format(key=key, value=draw.choice(LITERALS)) for key in range(10, 200)
    ]
    for connection in (db, oracle):
        create(connection, table)
        connection.executescript(";".join(writes))

    for query in (
        "SELECT id, a, b, typeof(b) FROM t ORDER BY id",
        "SELECT count(DISTINCT token), count(at), changes(), last_insert_rowid() FROM t",
    ):
        assert db.execute(query).fetchall() == oracle.execute(query).fetchall()


def test_script_plans_each_form_once(db, planned):
    create(db, TABLES[0])
    planned.clear()
    db.executescript(
        "".join(
            f"INSERT INTO t(a, b) VALUES ({key}, 'x{key}'); UPDATE t SET b = b || 'y' WHERE a = {key};"
            f"DELETE FROM t WHERE a = {key - 2};"
            for key in range(10, 110)
        )
    )

    assert len(planned) < 10
    assert db.execute("SELECT b FROM t WHERE a > 7").fetchall() == [("x108y",), ("x109y",)]


def test_script_keeps_the_literals_that_an_index_or_a_default_needs(db):
    db.executescript(
        "CREATE TABLE t(a, b NOT NULL DEFAULT (random())); INSERT INTO t VALUES (1, 0), (2, 0);"
        "CREATE INDEX small ON t(a) WHERE a < 9"
    )
    db.executescript(
        "UPDATE OR REPLACE t SET b = 5 WHERE a = 1; UPDATE OR REPLACE t SET b = 6 WHERE a = 2;"
        + "UPDATE t INDEXED BY small SET b = b + 1 WHERE a < 9;" * 2
    )

    assert db.execute("SELECT b FROM t ORDER BY a").fetchall() == [(7,), (8,)]


def test_script_avoids_reserved_keys(url):
    with (
        closing(pyrqlite.connect(url, autocommit=True)) as db,
        closing(pyrqlite.connect(url, **as_process(1))) as other,
    ):
        db.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, a)")
        other.execute("INSERT INTO t(a) VALUES (0)")
        db.executescript(
            "".join(f"INSERT INTO t VALUES ({key}, 1);" for key in ("NULL", 99, "NULL"))
        )
        other.commit()

        assert db.execute("SELECT count(*), max(id) FROM t").fetchone() == (4, 100)
