"""The rows that FOR UPDATE locks in a subquery, and the values that the commit checks."""

import apsw
import pytest

from pyrqlite._plan.locked_subquery import LockedSubquery, query_of_tables
from pyrqlite._plan.locked_values import source_query
from pyrqlite._plan.plan import ReadPlan
from pyrqlite._plan.row_locks import MAX_KEY_VALUES, CannotClaimError
from pyrqlite._protocol.messages import parts_of
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import NEWER_SYNTAX, database_with, schema_from

DDL = f"""
    CREATE TABLE job (id TEXT PRIMARY KEY, task);
    CREATE TABLE worker (name);
    CREATE TABLE stock (code, count INT, note, loud AS (upper(code)));
    CREATE INDEX by_lower_code ON stock (lower(code));
    CREATE INDEX by_note ON stock (note);
    CREATE INDEX by_loud ON stock (loud);
    INSERT INTO stock VALUES ('a', 1, 'x');
    CREATE TABLE wide ({", ".join(f"c{number}" for number in range(1001))});
    CREATE VIRTUAL TABLE search USING fts5(body);
"""
SCHEMA = schema_from(DDL)
CLAIM = "DELETE FROM job WHERE id IN (SELECT id FROM job LIMIT 1 FOR UPDATE)"


@pytest.mark.parametrize(
    ("sql", "schema"),
    [
        (CLAIM, None),
        (f"{CLAIM} {NEWER_SYNTAX}", SCHEMA),
        ("DELETE FROM worker WHERE 1 IN (SELECT 1 FROM job WHERE task = name FOR UPDATE)", SCHEMA),
        (
            "WITH due AS (SELECT 1) DELETE FROM job WHERE id IN"
            " (SELECT id FROM job WHERE id IN due FOR UPDATE)",
            SCHEMA,
        ),
    ],
    ids=["no schema", "unknown syntax", "outer column", "outer CTE"],
)
def test_subquery_that_cannot_run_alone(sql, schema):
    with pytest.raises(CannotClaimError):
        LockedSubquery(parse(sql), schema, [])


@pytest.mark.parametrize("keys", [[None], range(MAX_KEY_VALUES + 1)], ids=["NULL", "too many"])
def test_statement_is_not_confined_to_keys_that_cannot_be_listed(keys):
    subquery = LockedSubquery(parse(CLAIM), SCHEMA, [])

    statement, values = subquery.confined([(key, key) for key in keys])

    assert statement.text == parse(CLAIM).text
    assert values == []


def test_subquery_without_tables_locks_nothing():
    query = query_of_tables(parse("DELETE FROM job WHERE id IN (SELECT 1 FOR UPDATE)"))

    assert database_with("").execute(query.text).fetchall() == []


@pytest.mark.parametrize(
    ("selected", "change", "is_noticed"),
    [
        ("count", "count = 2", True),
        ("count", "note = 'y'", False),
        ("*", "note = 'y'", True),
        ("loud", "code = 'b'", True),
    ],
)
def test_commit_checks_the_used_columns_of_a_table_without_a_key(selected, change, is_noticed):
    database = database_with(DDL)
    locked = ReadPlan(parse(f"SELECT {selected} FROM stock FOR UPDATE"), SCHEMA).locked_values
    [assertion] = locked.assertions(database.execute(locked.query.text).fetchall())
    sql, values = parts_of(assertion)
    assert '"loud"' not in sql  # nodes may compute it differently
    assert database.execute(sql, values).fetchall() == []

    database.execute(f"UPDATE stock SET {change}")

    if is_noticed:
        with pytest.raises(apsw.SQLError, match="JSON path"):
            database.execute(sql, values).fetchall()
    else:
        assert database.execute(sql, values).fetchall() == []


@pytest.mark.parametrize(
    ("sql", "schema"),
    [
        ("SELECT task FROM job", None),
        ("SELECT task FROM job UNION SELECT 1", SCHEMA),
        ("SELECT * FROM search", SCHEMA),
        ("SELECT 1 FROM worker", SCHEMA),
        ("SELECT * FROM wide", SCHEMA),  # the added columns would exceed SQLite's limit
    ],
)
def test_query_without_values_to_check(sql, schema):
    query = parse(f"{sql} FOR UPDATE")

    locked = ReadPlan(query, schema).locked_values

    assert locked.query is query
    assert locked.assertions([(1,)]) == []


def test_large_result_is_not_copied_to_the_log():
    locked = ReadPlan(parse("SELECT id FROM job FOR UPDATE"), SCHEMA).locked_values

    assert locked.assertions([(key, key) for key in range(MAX_KEY_VALUES + 1)]) == []


@pytest.mark.parametrize(
    ("sql", "source"),
    [
        ("SELECT task FROM job GROUP BY task", "SELECT 1 FROM job LIMIT ?1"),
        ("SELECT DISTINCT * FROM job", "SELECT 1 FROM job LIMIT ?1"),
        ("SELECT count(*)", None),
        ("SELECT count(*) FROM job UNION SELECT 1", None),
        (f"SELECT count(*) FROM job {NEWER_SYNTAX}", None),
    ],
)
def test_rows_that_a_query_combines(sql, source):
    query = source_query(parse(f"{sql} FOR UPDATE"))

    assert (query and query.text) == source
