"""Compare the parser with SQLite, and with the syntax trees that syntaqlite produces."""

import ast
import re
from collections.abc import Iterator
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import Any

import apsw
import pytest
from syntaqlite import Syntaqlite  # type: ignore[import-untyped]

from pyrqlite import Error
from pyrqlite._sql import tree
from pyrqlite._sql.statement import Statement, parse_once, split
from pyrqlite._sql.text_edits import Edit, splice
from tests import ROOT
from tests.support.project_files import files_under
from tests.support.properties import SCALE
from tests.support.upstream_suites import has_syntax_error
from tests.unit.sql.random_sql import join_randomly, mutate_tokens, words_of

COUNT = round(1000 * SCALE)


@pytest.fixture(scope="module")
def oracle() -> Iterator[Syntaqlite]:
    with closing(Syntaqlite()) as opened:
        yield opened


@pytest.fixture
def database() -> Iterator[apsw.Connection]:
    with closing(apsw.Connection(":memory:")) as opened:
        opened.execute("CREATE TABLE t (a, b)")
        yield opened


# A tree's shape is the nesting of the nodes common to both parsers, ignoring sibling order.

Shape = list[tuple[str, "Shape"]]
THEIR_TYPES = {
    "BetweenExpr": "Between",
    "CaseExpr": "Case",
    "CaseWhen": "When",
    "CastExpr": "Cast",
    "CollateExpr": "Collate",
    "ColumnDef": "ColumnDefinition",
    "CteDefinition": "CTE",
    "ExistsExpr": "Exists",
    "InExpr": "In",
    "LikeExpr": "Like",
    "RaiseExpr": "Raise",
    "SetClause": "Assignment",
    "UpsertClause": "Upsert",
    "Variable": "Parameter",
    "BinaryExpr": "Binary",
    "UnaryExpr": "Unary",
}


def their_shape(node: Any) -> Shape:
    if isinstance(node, list):
        return sorted(part for child in node for part in their_shape(child))
    if not isinstance(node, dict):
        return []
    inside = their_shape(list(node.values()))
    match node:
        case {"type": "IsExpr", "right": right}:
            return [("Binary" if right else "Unary", inside)]
        case {"type": "ResultColumn", "alias": alias}:
            return [("alias" if alias else "result", inside)]
        case {"func_name": _}:
            return [("Call", inside)]
        case {"type": kind} if kind in THEIR_TYPES:
            return [(THEIR_TYPES[kind], inside)]
    return inside


def our_shape(node: tree.AstNode) -> Shape:
    inside = sorted(part for child in node.children() for part in our_shape(child))
    match node:
        case tree.ResultColumn(alias=tree.Name()):
            return [("alias", inside)]
        case tree.ResultColumn() | tree.Star():
            return [("result", inside)]
        case tree.FunctionCall(function) if not function.startswith("current_"):
            return [("Call", inside)]
    kind = type(node).__name__
    return [(kind, inside)] if kind in THEIR_TYPES.values() else inside


def check_spans(statement: Statement) -> None:
    """Assert that spans are nested and ordered, and that each name's span contains that name."""
    assert statement.text_of(statement.tree) == statement.text
    for node in statement.tree.walk(tree.AstNode):
        inner = [place for child in node.children() for place in (child.start, child.stop)]
        assert all(a <= b for a, b in pairwise([node.start, *inner, node.stop])), statement.text
        if isinstance(node, tree.Name) and not node.quote:
            assert statement.text_of(node) == node.text


def compare(sql: str, oracle: Syntaqlite) -> bool:
    """Return whether this is one valid statement; if so, check its tree."""
    theirs = oracle.parse_raw(sql)
    if len(theirs) != 1 or has_syntax_error(sql) or len(split(sql)) != 1:
        return False
    statement = parse_once(sql)
    if statement.verb == "CREATE" and not theirs[0]["type"].startswith("Create"):
        return False  # after an error in a trigger, syntaqlite resumes at the next semicolon
    assert not isinstance(statement.tree, tree.Unknown), sql
    assert our_shape(statement.tree) == their_shape(theirs), sql
    check_spans(statement)
    return True


def test_random_statements(oracle: Syntaqlite) -> None:
    random, seen = Random(1), set[type]()
    for _ in range(COUNT):
        words = list(words_of("statement", random))
        if compare(sql := join_randomly(words, random), oracle):
            seen.update(map(type, parse_once(sql).tree.walk(tree.AstNode)))
    kinds = {
        node_class
        for node_class in vars(tree).values()
        if hasattr(node_class, "__dataclass_fields__")
    }
    assert kinds - seen == {tree.Create, tree.Unknown}


def test_statements_with_one_token_changed(oracle: Syntaqlite) -> None:
    random, valid = Random(2), 0
    for _ in range(COUNT):
        words = list(words_of("statement", random, depth=4))
        for _ in range(5):
            sql = " ".join(mutate_tokens(words, random))
            for text in split(sql):
                check_spans(parse_once(text))  # the parser never raises, even on invalid SQL
            valid += compare(sql, oracle)
    assert valid > COUNT / 2


@pytest.mark.parametrize("rule", ["control", "pragma"])
def test_client_side_statements_are_parsed_strictly(rule: str) -> None:
    random = Random(3)
    for _ in range(COUNT):
        verb, *words = words_of(rule, random)
        sql = " ".join([verb, *mutate_tokens(words or ["a"], random)])
        if "." not in sql:  # SQLite stops at an unknown schema
            assert isinstance(parse_once(sql).tree, tree.Unknown) == has_syntax_error(sql), sql


def test_the_text_of_a_span_gives_the_same_node() -> None:
    def form(node: tree.AstNode) -> list[tuple[type, int, int]]:
        return [
            (type(n), n.start - node.start, n.stop - node.start) for n in node.walk(tree.AstNode)
        ]

    random = Random(4)
    for _ in range(COUNT // 5):
        statement = parse_once(join_randomly(list(words_of("write", random, depth=5)), random))
        for query in statement.tree.walk(tree.Query):
            assert form(parse_once(statement.text_of(query)).tree) == form(query)
        for value in statement.tree.walk(tree.Expression):
            alone = parse_once(f"SELECT {statement.text_of(value)}").tree
            assert form(next(alone.walk(tree.Expression))) == form(value)


def test_parentheses_around_each_operation_do_not_change_the_program(
    database: apsw.Connection,
) -> None:
    random, valid = Random(5), 0
    for _ in range(COUNT):
        sql = f"EXPLAIN SELECT {' '.join(words_of('formula', random, depth=3))} FROM t"
        if has_syntax_error(sql):
            continue
        edits = [
            edit
            for node in parse_once(sql).tree.walk(tree.Expression)
            if not isinstance(node, tree.Parentheses)
            for edit in (Edit(node.start, node.start, "("), Edit(node.stop, node.stop, ")"))
        ]
        assert edits, sql
        assert program(database, splice(sql, edits)) == program(database, sql), sql
        valid += 1
    assert valid > COUNT / 2


def program(database: apsw.Connection, sql: str) -> object:
    try:
        return database.execute(sql).fetchall()
    except apsw.SQLError as error:  # such as GLOB with ESCAPE
        return str(error)


def test_values_of_literals(database: apsw.Connection) -> None:
    random = Random(6)
    for text in {word for _ in range(500) for word in words_of("literal", random)}:
        [literal] = parse_once(f"SELECT {text}").tree.walk(tree.Literal)
        assert repr(literal.value) == repr(database.execute(f"SELECT {text}").get)


def test_labels_are_the_names_that_sqlite_gives(database: apsw.Connection) -> None:
    sql = "SELECT 1 +  2 /* c */ , ( 3 ) -- d\n, 'é'\t, - 4"
    labels = [column.label for column in parse_once(sql).tree.walk(tree.ResultColumn)]
    assert labels == [name for name, _ in database.execute(sql).get_description()]


PLACES = """
SELECT @ ! SELECT a, @ FROM t ! SELECT @ z ! SELECT a @ ! SELECT a @, b ! SELECT a AS @ ! SELECT t.@ ! SELECT @.a
SELECT @.* FROM t ! SELECT @.t.a ! SELECT @(1) ! SELECT f(@) ! SELECT f() @ ! SELECT f() @ FROM t ! SELECT (@)
SELECT @ + @ ! SELECT @ @ @ ! SELECT NOT @ ! SELECT a IS @ ! SELECT a IN @ ! SELECT a IN (@) ! SELECT a IN (1, @)
SELECT a COLLATE @ ! SELECT CAST(@ AS int) ! SELECT CAST(a AS @) ! SELECT CAST(a AS big @(1))
SELECT CASE @ WHEN @ THEN @ ELSE @ END ! SELECT a BETWEEN @ AND @ ! SELECT a LIKE @ ESCAPE @
SELECT f() OVER @ ! SELECT f() OVER (@) ! SELECT f() OVER (PARTITION BY @ ORDER BY @)
SELECT f() OVER (ROWS @ PRECEDING) ! SELECT 1 WINDOW @ AS () ! SELECT 1 FROM t WINDOW w AS (), @ AS ()
SELECT 1 FROM @ ! SELECT 1 FROM (@) ! SELECT 1 FROM @(1) ! SELECT 1 FROM t(@) ! SELECT 1 FROM t @
SELECT 1 FROM t AS @ ! SELECT 1 FROM t @ JOIN u ! SELECT 1 FROM (SELECT 1) @ ! SELECT 1 FROM t INDEXED BY @
SELECT 1 FROM t JOIN @ USING (@) ! SELECT 1 FROM t JOIN u ON @ ! SELECT 1 WHERE @ GROUP BY @ HAVING @
SELECT 1 ORDER BY @, @ DESC LIMIT @ OFFSET @ ! VALUES (@) ! WITH @ AS (SELECT 1) SELECT 1
WITH w AS (SELECT 1), @(@) AS (SELECT 1) DELETE FROM t ! INSERT INTO @ (@) VALUES (1)
INSERT INTO t AS @ DEFAULT VALUES ! INSERT INTO t VALUES (1) ON CONFLICT (@) WHERE @ DO UPDATE SET @ = @
UPDATE @ SET @ = 1, (@) = 2 ! DELETE FROM @ ! DELETE FROM t RETURNING @ ! DELETE FROM t RETURNING a @
CREATE TABLE @ (a) ! CREATE TABLE t (@) ! CREATE TABLE t (a, @ int) ! CREATE TABLE t (a @)
CREATE TABLE t (a int @) ! CREATE TABLE t (a DEFAULT @) ! CREATE TABLE t (a CONSTRAINT @ CHECK (1))
CREATE TABLE t (a CHECK (@)) ! CREATE TABLE t (a REFERENCES @ (@) MATCH @) ! CREATE TABLE t (@, PRIMARY KEY (@))
CREATE INDEX @ ON @ (a) ! CREATE INDEX i ON t (@) ! CREATE VIEW @ (@) AS SELECT 1 ! CREATE VIRTUAL TABLE @ USING @
CREATE TRIGGER @ UPDATE OF @ ON @ BEGIN SELECT 1; END ! CREATE TRIGGER g DELETE ON t WHEN @ BEGIN SELECT @; END
DROP TABLE @ ! ALTER TABLE @ RENAME TO @ ! ALTER TABLE t RENAME @ TO @ ! ALTER TABLE t ADD @ ! ALTER TABLE t DROP @
BEGIN TRANSACTION @ ! SAVEPOINT @ ! RELEASE @ ! ROLLBACK TO @ ! PRAGMA @ ! PRAGMA table_info(@) ! ANALYZE @
VACUUM @ ! ATTACH @ AS @ ! DETACH @
"""


@pytest.mark.parametrize("place", re.split(r" ! |\n", PLACES.strip()))
@pytest.mark.slow
def test_each_keyword_as_a_name(place: str, oracle: Syntaqlite) -> None:
    assert sum(compare(place.replace("@", word), oracle) for word in sorted(apsw.keywords))


@pytest.mark.parametrize(
    "sql",
    [
        "ALTER TABLE t ALTER COLUMN a SET NOT NULL ON CONFLICT FAIL",
        "ALTER TABLE t ALTER a DROP NOT NULL",
        "ALTER TABLE t ADD CHECK (a > 0)",
        "ALTER TABLE t ADD CONSTRAINT c CHECK (1); ALTER TABLE t DROP CONSTRAINT c",
        "CREATE TABLE u (a INT), STRICT",
        "SELECT " + " OR ".join(["a = 1"] * 900) + " FROM t",
        "SELECT " + "(" * 90 + "1" + ")" * 90,
    ],
    ids=lambda sql: sql[:40],
)
def test_rare_forms(sql: str, database: apsw.Connection) -> None:
    database.execute(sql)
    for statement in map(parse_once, split(sql)):
        assert not isinstance(statement.tree, tree.Unknown)
        check_spans(statement)


def test_deep_nesting_is_unknown_and_keeps_its_names() -> None:
    found = parse_once("SELECT " + "(" * 2000 + "a" + ")" * 2000 + " FROM [T]").tree
    assert isinstance(found, tree.Unknown)
    assert [name.folded for name in found.names] == ["select", "a", "from", "t"]


def statements_in(path: Path) -> Iterator[str]:
    """Yield the string literals in a module that look like SQL."""
    for node in ast.walk(ast.parse(path.read_bytes())):
        match node:
            case ast.Constant(str(text)) if re.match(r"\s*[A-Z]{3,} ", text):
                try:
                    yield from (parse_once(sql).text for sql in split(text))
                except Error, UnicodeError:  # tests of NUL, of surrogates and of ?0
                    continue


@pytest.mark.parametrize("part", range(5))
def test_all_sql_in_the_test_suite(oracle: Syntaqlite, part: int) -> None:
    own = sorted(path for path in files_under(ROOT / "tests") if path.suffix == ".py")
    found = {sql for path in own[part::5] for sql in statements_in(path)}
    # Some PRAGMAs affect the whole process as soon as SQLite parses them.
    assert sum(compare(sql, oracle) for sql in sorted(found) if "PRAGMA" not in sql) > 400
