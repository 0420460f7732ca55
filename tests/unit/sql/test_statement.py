"""Statement splitting, classification and placeholder numbering match SQLite."""

import apsw
import apsw.ext
import pytest
from apsw.ext import query_info
from hypothesis import assume, given
from hypothesis import strategies as st

from pyrqlite._sql.analyze import analyzes
from pyrqlite._sql.identifiers import words
from pyrqlite._sql.marked_text import MARK, original_rows
from pyrqlite._sql.pattern_operands import casts_to_text
from pyrqlite._sql.statement import StatementKind, parse, split
from pyrqlite._sql.table_references import stored_references
from pyrqlite._sql.text_edits import splice
from pyrqlite.errors import ProgrammingError
from tests.support.properties import examples

DATABASE = apsw.Connection(":memory:")
DATABASE.execute("CREATE TABLE t(a, b); CREATE VIEW v AS SELECT a FROM t")

STATEMENTS = [
    "SELECT 1",
    "SELECT ';' FROM t -- ;",
    'SELECT ";" /* ; */ FROM t',
    "SELECT ?, ?3, :a, @b, $c, ?, :a FROM t",
    "VALUES (1), (?)",
    "WITH x(a) AS (SELECT 1), y AS MATERIALIZED (SELECT ?) SELECT * FROM x, y",
    "WITH RECURSIVE x AS (VALUES (1)) INSERT INTO t SELECT *, 1 FROM x",
    "WITH x AS NOT MATERIALIZED (SELECT 1) UPDATE t SET a = (SELECT * FROM x)",
    "WITH x AS (SELECT 1) DELETE FROM t WHERE a IN x",
    "INSERT INTO t VALUES (:a, ?2)",
    "INSERT INTO t DEFAULT VALUES RETURNING a",
    "REPLACE INTO t SELECT 1, ?",
    "UPDATE t SET a = '; END' WHERE b = ? RETURNING *",
    "DELETE FROM t WHERE a = ?2",
    "CREATE TABLE u(a DEFAULT (1), b CHECK (b <> ';'))",
    "CREATE TRIGGER w AFTER INSERT ON t BEGIN SELECT 1; UPDATE t SET a = 1; END",
    "CREATE TEMP TRIGGER w AFTER INSERT ON t BEGIN DELETE FROM t WHERE a = 'END'; END",
    "CREATE TEMPORARY TRIGGER w DELETE ON t WHEN CASE WHEN 1 THEN 0 END BEGIN SELECT CASE 1 WHEN 1 THEN 2 END; END",
    "CREATE TRIGGER IF NOT EXISTS w INSTEAD OF INSERT ON v BEGIN INSERT INTO t VALUES (1, ';'); END",
    "EXPLAIN CREATE TRIGGER w AFTER INSERT ON t BEGIN SELECT 1; SELECT 2; END",
    "EXPLAIN QUERY PLAN SELECT ?",
    "DROP TABLE IF EXISTS nowhere",
    "ALTER TABLE t RENAME TO s",
    "ANALYZE",
    "REINDEX",
    "VACUUM",
    "PRAGMA table_info(t)",
    "PRAGMA foreign_keys = ON",
    "BEGIN IMMEDIATE",
    "COMMIT",
    "END TRANSACTION",
    "ROLLBACK",
    "SAVEPOINT x",
    "RELEASE x",
    "ATTACH ':memory:' AS other",
    "DETACH other",
]
SPACES = st.lists(
    st.sampled_from([" ", "\n", "-- ;\n", "/* ; ' */", "/**/", "\ufeff"]), max_size=3
).map("".join)


@given(st.lists(st.tuples(SPACES, st.sampled_from(STATEMENTS), SPACES, SPACES), max_size=5))
@examples(70)
def test_scripts_are_split_as_in_sqlite(fragments: list[tuple[str, str, str, str]]) -> None:
    script = "".join(
        f"{before}{statement}\n{between};{behind}"
        for before, statement, between, behind in fragments
    )
    found = []
    rest: str | None = script
    while rest:
        details = query_info(DATABASE, rest)
        found += split(details.first_query)
        assert len(split(details.first_query)) <= 1
        rest = details.query_remaining
    assert split(script) == found
    assert len(found) == len(fragments)


@pytest.mark.parametrize("sql", STATEMENTS)
def test_one_statement_with_semicolons_and_comments_around(sql: str) -> None:
    statement = parse(f"; /* a */ {sql}\n ; -- b\n;;")
    assert statement.text == parse(sql).text
    assert statement.kind is parse(sql).kind
    with pytest.raises(ProgrammingError, match="one statement"):
        parse(f"{sql}\n; {sql}")


@pytest.mark.parametrize("sql", STATEMENTS)
def test_placeholders_are_numbered_as_sqlite_does(sql: str) -> None:
    details = query_info(DATABASE, sql)
    placeholders = parse(sql).placeholders
    assert placeholders.count == details.bindings_count
    assert placeholders.names == details.bindings_names


PARAMETERS = st.sampled_from(
    ["?", "?1", "?2", "?5", ":a", ":b", "@a", "$a", "$a::b", "$a(b)", ":1"]
)


@given(st.lists(PARAMETERS, min_size=1, max_size=8))
@examples(100)
def test_placeholders_in_any_mixture(parameters: list[str]) -> None:
    sql = f"SELECT {', '.join(parameters)}"
    details = query_info(DATABASE, sql)
    placeholders = parse(sql).placeholders
    assert placeholders.count == details.bindings_count
    assert placeholders.names == details.bindings_names


CHANGING = {StatementKind.WRITE, StatementKind.DDL}
# SQLite reports these statements as read-only because they have nothing to change.
# BEGIN IMMEDIATE takes a lock.
NOTHING_TO_DO = {"DROP TABLE IF EXISTS nowhere", "REINDEX"}


@pytest.mark.parametrize("sql", [sql for sql in STATEMENTS if sql not in NOTHING_TO_DO])
def test_kind_matches_sqlite_readonly_flag(sql: str) -> None:
    details = query_info(DATABASE, sql)
    kind = parse(sql).kind
    assert kind is not StatementKind.UNKNOWN
    assert (kind is StatementKind.EXPLAIN) == bool(details.is_explain)
    if kind in CHANGING or kind is StatementKind.MAINTENANCE:
        assert not details.is_readonly
    if kind is StatementKind.READ:
        assert details.is_readonly


WORDS = st.sampled_from(
    sorted(
        words(
            """SELECT INSERT INTO t VALUES ( ) 1 , UPDATE SET a = DELETE FROM WHERE WITH x AS RETURNING * ;
            EXPLAIN QUERY PLAN PRAGMA user_version BEGIN COMMIT END ROLLBACK REPLACE DEFAULT NOT
            MATERIALIZED RECURSIVE CREATE TRIGGER"""
        )
    )
)


@given(st.lists(WORDS, min_size=1, max_size=9).map(" ".join))
@examples(330)
@pytest.mark.slow
def test_valid_statements_are_classified_correctly(sql: str) -> None:
    try:
        details = query_info(DATABASE, sql)
    except apsw.Error:
        assume(False)
        return
    statements = split(sql)
    if not statements:
        return
    kind = parse(statements[0]).kind
    assert kind is not StatementKind.UNKNOWN
    changing = kind in CHANGING
    if kind is not StatementKind.PRAGMA and not details.is_explain:
        assert changing == (not details.is_readonly)


@pytest.mark.parametrize(
    ("sql", "returns"),
    [
        ("INSERT INTO t VALUES (1, 2) RETURNING a", True),
        ("INSERT INTO t SELECT 1, 'RETURNING'", False),
        ("UPDATE t SET a = (SELECT 1) RETURNING(a)", True),
        ('DELETE FROM t WHERE a = "RETURNING"', False),
        ("CREATE TABLE x AS SELECT 1", False),
    ],
)
def test_returning_is_found_outside_of_parentheses_and_quotes(sql: str, returns: bool) -> None:
    assert parse(sql).has_returning is returns


def test_only_a_call_reads_the_state_of_the_connection() -> None:
    assert parse("SELECT changes, 'total_changes' FROM t").is_stateless
    assert not parse('SELECT "Changes" /* */ ()').is_stateless


def test_blank_sql_is_an_empty_statement() -> None:
    for sql in ("", " ;; -- a", "/* b */"):
        assert parse(sql).kind is StatementKind.EMPTY
        assert split(sql) == []


def test_nul_and_surrogates_are_rejected() -> None:
    with pytest.raises(ProgrammingError, match="null character"):
        parse("SELECT '\0'")
    with pytest.raises(UnicodeEncodeError):
        parse("SELECT '\udc80'")


@pytest.mark.parametrize(
    ("sql", "expected"),
    [("ANALYZE main.t", True), ("ANALYZE t 'unclosed", False), ("REINDEX t", False)],
)
def test_only_a_valid_analyze_is_wrapped_in_other_sql(sql: str, expected: bool) -> None:
    assert analyzes(parse(sql)) is expected


@pytest.mark.parametrize(
    ("inner", "outer", "policy"),
    [("", "NOWAIT", "NOWAIT"), ("SKIP LOCKED", "", "SKIP LOCKED"), ("", "", "")],
)
def test_wait_policy_of_either_clause_applies(inner: str, outer: str, policy: str) -> None:
    statement = parse(f"SELECT * FROM (SELECT a FROM t FOR UPDATE {inner}) FOR UPDATE {outer}")
    assert statement.locking.wait_policy == policy


def test_comment_after_a_locking_clause_is_no_part_of_a_column_name() -> None:
    statement = parse("SELECT (SELECT max(a) FROM t) FOR UPDATE -- the newest")
    assert (statement.text, statement.locks) == ("SELECT (SELECT max(a) FROM t)", True)


@pytest.mark.parametrize(
    ("sql", "names"),
    [
        ("WITH v AS (SELECT 1) SELECT * FROM v, t", ["t"]),
        ("WITH v AS (SELECT 1) SELECT * FROM main.v, temp.t", ["v"]),
        ("INSERT INTO t (a) WITH v AS (SELECT 1) VALUES ((SELECT * FROM v))", ["v"]),
        ("INSERT INTO t (a) WITH v AS (SELECT 1) VALUES ((SELECT * FROM v)), (2)", []),
    ],
)
def test_names_that_may_be_stored_tables(sql: str, names: list[str]) -> None:
    assert [table.name.folded for table in stored_references(parse(sql).tree)] == names


def test_query_with_newer_syntax_shows_no_marks() -> None:
    stored = f"CREATE VIEW v AS SELECT a{MARK} + _pyrqlite_b{MARK}"
    rows = original_rows("SELECT sql FROM sqlite_schema OF TOMORROW", [(stored,)])
    assert rows == [("CREATE VIEW v AS SELECT a",)]


def test_upsert_still_matches_its_partial_index_after_patterns_are_cast() -> None:
    database = apsw.Connection(":memory:")
    database.execute("""
        CREATE TABLE file (path, kind);
        CREATE UNIQUE INDEX source ON file (path) WHERE kind GLOB 'text/*';
        INSERT INTO file VALUES (CAST('a.py' AS BLOB), 'text/plain');
    """)
    upsert = parse("""
        INSERT INTO file SELECT * FROM file WHERE true
        ON CONFLICT (path) WHERE kind GLOB 'text/*'
        DO UPDATE SET kind = 'text/python' WHERE path GLOB '*.py'
    """)

    database.execute(splice(upsert.text, casts_to_text(upsert.tree)))

    assert database.execute("SELECT kind FROM file").fetchall() == [("text/python",)]


@pytest.mark.parametrize("tail", [" -- two", " /* two */", " /* two */; -- three", ";"])
def test_last_column_keeps_its_name_without_the_comment(tail: str) -> None:
    sql = f"SELECT 1 + 1{tail}"
    assert DATABASE.execute(parse(sql).text).description == DATABASE.execute(sql).description


def test_script_with_a_null_character_is_refused() -> None:
    with pytest.raises(ProgrammingError, match="null character"):
        split("DELETE FROM t; DELETE FROM t\0 WHERE a = 1")
