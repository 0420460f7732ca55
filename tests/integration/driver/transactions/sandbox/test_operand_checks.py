"""LIKE, GLOB and substr run natively in the sandbox, and a blob operand still goes to the server."""

import re
from contextlib import closing
from unittest import mock

import apsw
import pytest

from pyrqlite import Connection
from pyrqlite._plan.sandboxing.operand_checks import (
    CHECK_TEXT,
    UNSUPPORTED,
    called_in_schema,
    with_operand_checks,
)
from pyrqlite._sandbox.callbacks import Callbacks
from pyrqlite._sql.schema import Schema, SchemaObject
from pyrqlite._sql.statement import parse
from pyrqlite.events import Call
from tests.support.limits import fetch_limits
from tests.support.sqlite_oracle import schema_of

TABLES = """
    CREATE TABLE file (id INTEGER PRIMARY KEY, name TEXT, data, owner INT);
    INSERT INTO file VALUES (1, 'notes', x'61', 1), (2, 'photo', 'b', 2);
    CREATE TABLE owner (id INTEGER PRIMARY KEY);
    INSERT INTO owner VALUES (1), (2);
    CREATE TABLE "like" (glob TEXT DEFAULT 'substr');
"""
FIRST_WRITE = "UPDATE file SET name = name"


@pytest.fixture(autouse=True)
def _tables(other: Connection) -> None:
    other.executescript(TABLES)


def dry_runs(calls: list[Call]) -> int:
    return sum(len(call.dry_runs) for call in calls)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("query", "values"),
    [
        ("SELECT name LIKE ?, ?, substr(name || ?, ?) FROM file", ["N%", 1, "s", 2]),
        ("SELECT like(:a, name), :b, glob(:a, :b) FROM file", {"a": "photo", "b": "photo"}),
        ('SELECT "substr(name, 2)" FROM (SELECT substr(name, 2) FROM file)', []),
        ("SELECT substr(name COLLATE NOCASE, 1, 1) = 'N' FROM file", []),
        (
            "SELECT substr(max(name), 2) LIKE substr(substr(min(name), 2), 1, 0) || '%' FROM file",
            [],
        ),
        ("SELECT substr(name, instr(name, 'o') + 1), substr(name, -2) FROM file", []),
        ("SELECT id FROM file WHERE id = 2 AND data GLOB 'b'", []),
        ("SELECT name LIKE (SELECT min(name) FROM file) LIKE '1' FROM file", []),
    ],
)
def test_text_needs_no_python_call(
    client: Connection, other: Connection, calls: list[Call], query: str, values: list[object]
) -> None:
    expected = other.execute(query, values)
    with mock.patch.object(Callbacks, "_on_checked_call") as python_call:
        client.execute(FIRST_WRITE)
        seen = client.execute(query, values)

    assert (seen.description, seen.fetchall()) == (expected.description, expected.fetchall())
    assert (python_call.call_count, dry_runs(calls)) == (0, 0)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("ddl", "query"),
    [
        ("", "SELECT id FROM file WHERE data LIKE 'a'"),
        ("", "SELECT id FROM file WHERE glob(data, 'a')"),
        ("", "SELECT (SELECT data FROM file WHERE id = 1) LIKE 'a' FROM file"),
        ("", "SELECT substring(CAST(name AS BLOB), 9) FROM file"),
        ("", "SELECT substr(name, -2000000000) FROM file"),
        ("", "SELECT substr(name, -id || '000000000x') FROM file"),
        ("", "SELECT substr(name, (SELECT '-2000000000')) FROM file"),
        ("CREATE INDEX short ON file (substr(name, 1, 1))", "SELECT substr(name, -2e9) FROM file"),
        ("", "SELECT owner.id FROM owner, file WHERE owner.id = owner AND data LIKE 'a'"),
        ("", "SELECT id FROM owner WHERE id IN (SELECT owner FROM file WHERE data LIKE 'a')"),
        ("CREATE INDEX short ON file (substr(name, 1, 1))", "SELECT substr(data, 1) FROM file"),
        ("ALTER TABLE file ADD matches AS (data LIKE 'a')", "SELECT matches FROM file"),
    ],
)
def test_unsupported_operand_needs_the_server(
    client: Connection, other: Connection, calls: list[Call], ddl: str, query: str
) -> None:
    other.executescript(ddl)
    client.execute(FIRST_WRITE)
    assert client.execute(query).fetchall() == other.execute(query).fetchall()
    assert dry_runs(calls) > 0


def test_replace_is_evaluated_once(
    client: Connection, other: Connection, calls: list[Call]
) -> None:
    query = "SELECT id FROM file WHERE replace(data, ' ', x'62') LIKE 'a'"
    assert with_operand_checks(parse(query), Schema()) == query

    client.execute(FIRST_WRITE)
    assert client.execute(query).fetchall() == other.execute(query).fetchall() == [(1,)]
    assert dry_runs(calls) == 0


def test_cte_in_an_operand_stops_early(client: Connection, calls: list[Call]) -> None:
    client.execute(FIRST_WRITE)
    first_free_key = """
        WITH s(n) AS (SELECT 1 UNION ALL SELECT iif(n < 9, n + 1, json('fails')) FROM s)
        SELECT substr((SELECT n FROM s WHERE n NOT IN (SELECT id FROM file) LIMIT 1), 1)
    """
    assert client.execute(first_free_key).fetchall() == [("3",)]
    assert dry_runs(calls) == 0


@pytest.mark.every_case
@pytest.mark.parametrize(("column", "needs_server"), [("name", False), ("data", True)])
def test_chain_of_ctes(
    client: Connection, other: Connection, calls: list[Call], column: str, needs_server: bool
) -> None:
    steps = "".join(f", c{n + 1} AS (SELECT substr(x, 1) AS x FROM c{n})" for n in range(8))
    query = f"WITH c0 AS (SELECT {column} AS x FROM file){steps} SELECT x FROM c8"
    client.execute(FIRST_WRITE)

    assert client.execute(query).fetchall() == other.execute(query).fetchall()
    assert dry_runs(calls) == needs_server
    # If each step repeated its operand, SQLite would compile hundreds of calls.
    assert with_operand_checks(parse(query), Schema()).count("(x") == 8


def checked_in_python(query: str, ddl: str = "") -> list[str]:
    """Return the operands, each a plain name, that pass through Python."""
    with closing(apsw.Connection(":memory:")) as database:
        database.execute(TABLES + ddl)
        checked = with_operand_checks(parse(query), schema_of(database))
    return re.findall(rf"{CHECK_TEXT}\(([\w.]+)\)", checked)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("step", "expected"),
    [
        ("* FROM {} WHERE name LIKE '%s'", []),
        ("*, substr(name, 2) AS tail FROM {}", []),
        ("name, substr(x, 2) AS x FROM {}", ["x"] * 9),
    ],
)
def test_only_computed_columns_need_python(step: str, expected: list[str]) -> None:
    steps = "".join(f", c{n + 1} AS (SELECT {step.format(f'c{n}')})" for n in range(8))
    query = (
        f"WITH c0 AS (SELECT name, data AS x FROM file){steps} SELECT 1 FROM c8 WHERE x LIKE name"
    )

    assert checked_in_python(query) == expected


def test_chain_through_stars_needs_python() -> None:
    step = ", c{}(x) AS (SELECT * FROM (SELECT substr(x, 2) FROM c{}))"
    steps = "".join(step.format(n + 1, n) for n in range(8))

    assert checked_in_python(f"WITH c0(x) AS (SELECT 1){steps} SELECT x FROM c8") == ["x"] * 8


LAST = "(SELECT max(name) FROM file)"


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("start", "ddl", "expected"),
    [
        (f"SELECT 1 FROM (SELECT name, {LAST} AS last FROM file)", "", ["last"]),
        (
            f"SELECT 1 FROM (SELECT name, trim(x) AS last FROM (SELECT *, {LAST} x FROM file))",
            "",
            ["last"],
        ),
        (
            f"WITH c(name, last) AS (SELECT name, {LAST} FROM file) SELECT 1 FROM c",
            "",
            ["last", "name"],
        ),
        (
            f"WITH c(a, b, c, d, last) AS (SELECT *, {LAST} FROM file) SELECT 1 FROM c, file",
            "",
            ["last"],
        ),
        (f"SELECT {LAST} AS last FROM file", "", ["last"]),
        ("SELECT 1 FROM v", f"CREATE VIEW v AS SELECT name, {LAST} AS last FROM file", ["last"]),
        (
            "SELECT 1 FROM v",
            f"CREATE VIEW v(last, name) AS SELECT {LAST}, name FROM file",
            ["last", "name"],
        ),
    ],
)
def test_subquery_is_not_repeated_through_its_name(
    start: str, ddl: str, expected: list[str]
) -> None:
    assert checked_in_python(f"{start} WHERE last LIKE name", ddl) == expected


def test_table_alias_needs_no_python() -> None:
    query = f"SELECT 1 FROM (SELECT {LAST} AS f), file AS f WHERE f.name LIKE 'a'"
    assert checked_in_python(query) == []


def test_own_ddl_is_checked(client: Connection, calls: list[Call]) -> None:
    client.execute("CREATE TABLE tag (name, is_short AS (name LIKE '_'))")
    client.execute("INSERT INTO tag VALUES ('a')")
    assert dry_runs(calls) == 0

    client.execute("INSERT INTO tag VALUES (x'61')")
    assert dry_runs(calls) == 1


def test_upsert_matches_an_indexed_expression(
    client: Connection, other: Connection, calls: list[Call]
) -> None:
    other.execute("CREATE UNIQUE INDEX initial ON file (substr(name, 1, 1))")
    upsert = (
        "INSERT INTO file (id, name) VALUES (3, 'p') ON CONFLICT (substr(name, 1, 1)) DO NOTHING"
    )
    assert client.execute(upsert).rowcount == 0
    assert dry_runs(calls) == 0


@pytest.mark.every_case
@pytest.mark.parametrize("ddl", ["", "CREATE INDEX short ON file (substr(name, 1, 1))"])
def test_ordinary_start_stays_in_the_sandbox(
    client: Connection, other: Connection, calls: list[Call], ddl: str
) -> None:
    other.executescript(ddl)
    client.execute(FIRST_WRITE)

    query = "SELECT substr(name, (SELECT ?)), substr(name, -2000000000, 1) FROM file"
    for start in (2, -2.5, "2", " -2", "x", None):
        assert client.execute(query, [start]).fetchall() == other.execute(query, [start]).fetchall()
    assert dry_runs(calls) == 0


def test_constants_need_no_check() -> None:
    query = "SELECT substr('notes', -2), 'notes' LIKE 2000000000"
    assert with_operand_checks(parse(query), Schema()) == query


def test_stored_column_needs_no_name() -> None:
    insert = "INSERT INTO owner SELECT name LIKE 'a' FROM file"
    assert with_operand_checks(parse(insert), Schema()).endswith("LIKE 'a' FROM file")


@pytest.mark.every_case
@pytest.mark.parametrize(
    "step",
    ["WITH c AS ({}) SELECT substr(x, 1) AS x FROM c", "SELECT substr(x, 1) AS x FROM ({})"],
    ids=["CTEs", "subqueries"],
)
def test_long_chain_repeats_no_operand(step: str) -> None:
    """SQLite copies each step's expression into the next, so repeated operands would multiply."""
    query = "SELECT name AS x FROM file"
    for _ in range(8):
        query = step.format(query)

    with closing(apsw.Connection(":memory:")) as sqlite:
        sqlite.execute(TABLES)
        for function in (CHECK_TEXT, UNSUPPORTED):
            sqlite.create_scalar_function(function, lambda *_: None, deterministic=True)
        program = sqlite.execute(f"EXPLAIN {with_operand_checks(parse(query), Schema())}")
        function_calls = sum(opcode == "Function" for _, opcode, *_ in program)

    assert 8 <= function_calls < 100


def test_own_ddl_checks_the_rows_that_it_reads(client: Connection, calls: list[Call]) -> None:
    client.execute("CREATE TABLE tag (name)")
    client.execute("INSERT INTO tag VALUES (x'61')")
    assert dry_runs(calls) == 0

    client.execute("CREATE UNIQUE INDEX by_name ON tag (name) WHERE name LIKE 'a'")
    assert dry_runs(calls) == 1


def test_another_clients_new_call_does_not_remove_the_check(
    client: Connection, other: Connection, calls: list[Call]
) -> None:
    client.execute("CREATE TABLE tag (name)")
    other.execute("CREATE VIEW initial AS SELECT substr('notes', 1, 1)")
    # This needs a dry run, which returns a schema that has the view.
    client.execute("CREATE UNIQUE INDEX by_name ON file (name)")
    client.execute("INSERT INTO tag VALUES (x'61')")

    calls.clear()
    client.execute("SELECT substr(name, 1) FROM tag")
    assert dry_runs(calls) == 1


def test_word_counts_as_a_call_in_a_definition_that_cannot_be_parsed() -> None:
    sql = "CREATE VIEW v AS SELECT name LIKE 'a' FROM file IN FUTURE SYNTAX"
    view = SchemaObject("view", "v", "v", sql, place=1)
    schema = Schema(objects={"v": (view,)})

    assert called_in_schema(schema) == {"like"}


@pytest.mark.every_case
@pytest.mark.parametrize(
    "query",
    [
        "SELECT id FROM file WHERE 'a' LIKE data",
        "SELECT id FROM file WHERE like('a', data)",
        "SELECT substr(name, replace('-2x', 'x', '000000000')) FROM file",
        "SELECT substr(name, (SELECT CAST('-2000000000' AS BLOB))) FROM file",
    ],
)
def test_each_operand_is_checked(
    client: Connection, other: Connection, calls: list[Call], query: str
) -> None:
    client.execute(FIRST_WRITE)
    assert client.execute(query).fetchall() == other.execute(query).fetchall()
    assert dry_runs(calls) > 0


@pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning")
def test_blob_does_not_hide_a_row_that_a_join_needs(
    client: Connection, other: Connection, calls: list[Call]
) -> None:
    """For large tables, the sandbox evaluates the condition to find the owners to fetch."""
    other.executemany("INSERT INTO owner VALUES (?)", [(key,) for key in range(3, 30)])
    other.executemany(
        "INSERT INTO file (data, owner) VALUES ('b', ?)", [(n % 30,) for n in range(900)]
    )

    # SQLite now starts with the owners, so it never sees a file whose owner is missing.
    other.executescript("CREATE INDEX by_owner ON file (owner); ANALYZE")
    query = """
        SELECT owner.id FROM file JOIN owner ON owner.id = owner
        WHERE data LIKE 'a' AND owner.id + 0 = 1
    """

    with fetch_limits(10):
        client.execute(f"{FIRST_WRITE} WHERE id = 1")
        assert client.execute(query).fetchall() == other.execute(query).fetchall()
    assert dry_runs(calls) > 0
