"""Calls that check rows, row counts, rowids and descriptions."""

from typing import Any

from .model import TABLE, Observed, differs, error_of, filled_cursor, names, same

NO_ROWID = (
    "PEP 249: None where a statement has made no row; sqlite3 shows what its connection remembers"
)
COUNTED = "a result arrives whole, so its rows are counted; sqlite3 does not know and says -1"

NO_RESULT = "PEP 249 wants an error where there is no result; sqlite3 gives nothing"


@differs(f"{COUNTED}; {NO_ROWID}", {1: 3, 2: None})
def select(module: Any, connection: Any) -> Observed:
    cursor = filled_cursor(connection)
    cursor.execute("SELECT * FROM t ORDER BY id")
    yield names(cursor)
    yield cursor.rowcount
    yield cursor.lastrowid
    yield cursor.fetchall()
    yield cursor.fetchall()
    yield cursor.fetchone()


@same
def fetch_methods(module: Any, connection: Any) -> Observed:
    cursor = filled_cursor(connection)
    cursor.execute("SELECT id FROM t ORDER BY id")
    yield cursor.arraysize
    yield cursor.fetchone()
    yield cursor.fetchmany()
    yield cursor.fetchmany(5)
    yield cursor.fetchmany(5)
    cursor.execute("SELECT id FROM t ORDER BY id")
    cursor.arraysize = 2
    yield from [cursor.fetchmany(), next(cursor), error_of(lambda: next(cursor))]
    yield from [list(cursor), cursor.fetchone(), list(cursor.execute("SELECT n FROM t ORDER BY n"))]


@same
def execute_returns_the_cursor(module: Any, connection: Any) -> Observed:
    cursor = connection.cursor()
    yield cursor.execute("SELECT 1") is cursor
    yield cursor.executescript("CREATE TABLE x (a)") is cursor
    yield cursor.executemany("INSERT INTO x VALUES (?)", [(1,)]) is cursor
    yield cursor.connection is connection
    yield connection.execute("SELECT 2").fetchall()
    yield connection.executemany("INSERT INTO x VALUES (?)", [(2,)]).rowcount


@same
def counts_of_writes(module: Any, connection: Any) -> Observed:
    cursor = filled_cursor(connection)
    yield cursor.rowcount
    for sql in (
        "UPDATE t SET n = 5 WHERE id < 3",
        "UPDATE t SET n = 6 WHERE id > 99",
        "DELETE FROM t WHERE id = 1",
        "DELETE FROM t",
        "INSERT INTO t(a) VALUES ('x'), ('y')",
        "INSERT OR IGNORE INTO t(id) VALUES (1)",
        "REPLACE INTO t(id, a) VALUES (1, 'z')",
        "INSERT INTO t(a) SELECT a FROM t ORDER BY id",
        "INSERT INTO t(id) VALUES (2) ON CONFLICT DO NOTHING",
        "INSERT INTO t(id) VALUES (2) ON CONFLICT(id) DO UPDATE SET a = 'up'",
    ):
        cursor.execute(sql)
        yield sql, cursor.rowcount, names(cursor)


@same
def counts_of_ddl(module: Any, connection: Any) -> Observed:
    cursor = connection.cursor()
    for sql in (
        "CREATE TABLE c (a)",
        "CREATE INDEX i ON c(a)",
        "ALTER TABLE c ADD COLUMN b",
        "CREATE TABLE d AS SELECT 1 AS one",
        "DROP TABLE d",
        "ANALYZE",
        "PRAGMA user_version = 5",
    ):
        cursor.execute(sql)
        yield sql, cursor.rowcount, names(cursor)


@differs(
    NO_ROWID,
    {
        3: ("UPDATE r SET a = 3 WHERE id = 1", None),
        4: ("SELECT * FROM r", None),
        5: ("INSERT OR IGNORE INTO r(a) VALUES (3)", None),
        7: ("DELETE FROM r", None),
        13: None,
    },
)
def last_rowids(module: Any, connection: Any) -> Observed:
    cursor = connection.cursor()
    yield cursor.lastrowid
    cursor.execute("CREATE TABLE r (id INTEGER PRIMARY KEY, a UNIQUE)")
    for sql in (
        "INSERT INTO r(a) VALUES (1)",
        "INSERT INTO r VALUES (50, 2)",
        "UPDATE r SET a = 3 WHERE id = 1",
        "SELECT * FROM r",
        "INSERT OR IGNORE INTO r(a) VALUES (3)",
        "REPLACE INTO r(a) VALUES (3)",
        "DELETE FROM r",
        "INSERT INTO r(id, a) VALUES (-7, 1)",
        "INSERT INTO r(id, a) VALUES (0, 9)",
        "INSERT INTO r(a) VALUES (4), (5)",
        "INSERT INTO r(id) VALUES (9223372036854775807)",
    ):
        cursor.execute(sql)
        yield sql, cursor.lastrowid
    yield error_of(cursor.execute, "INSERT INTO r(a) VALUES (4)")
    yield cursor.lastrowid


@differs(NO_ROWID, {0: None})
def last_rowid_of_many(module: Any, connection: Any) -> Observed:
    cursor = filled_cursor(connection)
    cursor.execute("INSERT INTO t(a) VALUES ('x')")
    cursor.executemany("INSERT INTO t(a) VALUES (?)", [("p",), ("q",)])
    return [cursor.lastrowid, cursor.rowcount]


@differs(
    "only INSERT, REPLACE, UPDATE and DELETE, even where there are no rows", {7: "ProgrammingError"}
)
def executemany_results(module: Any, connection: Any) -> Observed:
    cursor = filled_cursor(connection)
    cursor.executemany("UPDATE t SET n = ? WHERE id = ?", [(1, 1), (2, 2), (3, 99)])
    yield from [cursor.rowcount, names(cursor)]
    cursor.executemany("DELETE FROM t WHERE id = :id", ({"id": number} for number in (1, 2, 7)))
    yield from [cursor.rowcount, connection.execute("SELECT id FROM t").fetchall()]
    cursor.executemany("INSERT INTO t(a) VALUES (?)", [])
    yield from [names(cursor), connection.execute("SELECT count(*) FROM t").fetchall()]
    yield error_of(cursor.executemany, "SELECT ?", [(1,)])
    yield error_of(cursor.executemany, "CREATE TABLE x (a)", [])
    yield error_of(cursor.executemany, "INSERT INTO t(a) VALUES (?)", [(1, 2)])
    yield error_of(cursor.executemany, "INSERT INTO t(a) VALUES (?)", [(), (1,)])
    yield error_of(cursor.executemany, "INSERT INTO t(a) VALUES (?)", 5)
    yield error_of(cursor.executemany, "INSERT INTO t(a) VALUES (?)", [5])


@differs("executemany is atomic; sqlite3 keeps the rows before the failing row", {1: [(1,)]})
def many_that_fail(module: Any, connection: Any) -> Observed:
    cursor = connection.cursor()
    cursor.execute("CREATE TABLE u (a UNIQUE)")
    cursor.execute("INSERT INTO u VALUES (1)")
    failed = error_of(cursor.executemany, "INSERT INTO u VALUES (?)", [(2,), (1,), (3,)])
    return [failed, connection.execute("SELECT a FROM u ORDER BY a").fetchall()]


@differs(
    f"{NO_RESULT}; and whoever fetches behind a write has mistaken something",
    dict.fromkeys(range(5), "ProgrammingError"),
)
def fetching_without_a_result(module: Any, connection: Any) -> Observed:
    cursor = connection.cursor()
    yield error_of(cursor.fetchone)
    yield error_of(cursor.fetchall)
    yield error_of(cursor.fetchmany)
    cursor.execute(TABLE)
    yield from [error_of(cursor.fetchone), error_of(lambda: list(cursor))]


@same
def description(module: Any, connection: Any) -> Observed:
    connection.execute('CREATE TABLE d (id INTEGER, "a b" TEXT, É REAL)')
    for sql in (
        "SELECT * FROM d",
        "SELECT id, ID, d.Id, main.d.id FROM d",
        "SELECT 1, 'x', NULL, 1+1, count(*), \"a b\", a.id FROM d AS a",
        "SELECT id AS x, id \"y z\", id 'w' FROM d",
        "SELECT * FROM d AS l JOIN d AS r",
        "VALUES (1, 2)",
        "SELECT * FROM (SELECT id AS q FROM d)",
        "WITH c(m, n) AS (SELECT 1, 2) SELECT * FROM c",
        "SELECT id FROM d UNION SELECT 5",
        "PRAGMA table_info(d)",
        "PRAGMA user_version",
        "INSERT INTO d VALUES (1, 2, 3) RETURNING id, É, id + 1 AS more",
        "UPDATE d SET id = 2 RETURNING *",
        "DELETE FROM d WHERE 0 RETURNING *",
        "SELECT max(id), upper('a') FROM d GROUP BY id HAVING 0",
    ):
        cursor = connection.execute(sql)
        yield sql, names(cursor), all(len(column) == 7 for column in cursor.description)


@same
def returning(module: Any, connection: Any) -> Observed:
    cursor = connection.cursor()
    cursor.execute(TABLE)
    yield cursor.execute("INSERT INTO t(a) VALUES ('x'), ('y') RETURNING id, a").fetchall()
    yield cursor.execute("UPDATE t SET a = a || '!' RETURNING a").fetchall()
    yield (
        cursor.execute(
            "INSERT INTO t(id) VALUES (1) ON CONFLICT(id) DO UPDATE SET a = 'z' RETURNING *"
        ).fetchall()
    )
    yield cursor.execute("DELETE FROM t WHERE id = 1 RETURNING id").fetchone()
    yield cursor.execute("DELETE FROM t WHERE 0 RETURNING id").fetchall()
    yield cursor.execute("INSERT INTO t(a) VALUES ('p') RETURNING\tid").fetchall()
    yield cursor.execute("INSERT INTO t(a) VALUES ('q') RETURNING(id)").fetchall()
    yield cursor.execute("INSERT INTO t(a) VALUES ('q') RETURNING/**/id").fetchall()
    yield connection.execute("SELECT count(*) FROM t").fetchall()


@same
def several_cursors(module: Any, connection: Any) -> Observed:
    filled_cursor(connection)
    one, two = connection.cursor(), connection.cursor()
    one.execute("SELECT id FROM t ORDER BY id")
    two.execute("SELECT a FROM t ORDER BY id")
    yield from [one.fetchone(), two.fetchone(), one.fetchone(), two.fetchall(), one.fetchall()]
    one.execute("INSERT INTO t(a) VALUES ('later')")
    yield from [two.execute("SELECT count(*) FROM t").fetchone(), names(one), names(two)]


@same
def a_failure_leaves_nothing(module: Any, connection: Any) -> Observed:
    cursor = filled_cursor(connection)
    cursor.execute("SELECT * FROM t")
    error_of(cursor.execute, "SELECT * FROM nope")
    return [names(cursor), cursor.execute("SELECT 1").fetchall()]


@same
def explain_results(module: Any, connection: Any) -> Observed:
    connection.execute(TABLE)
    plan = connection.execute("EXPLAIN QUERY PLAN SELECT * FROM t WHERE id = ?", (1,))
    yield names(plan)
    yield len(plan.fetchall())
    yield names(connection.execute("EXPLAIN SELECT 1"))
    yield len(connection.execute("EXPLAIN QUERY PLAN DELETE FROM t WHERE id = 1").fetchall())
