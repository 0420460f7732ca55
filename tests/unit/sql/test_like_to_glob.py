"""Compare the LIKE-to-GLOB rewrite with SQLite's PRAGMA case_sensitive_like."""

import sqlite3
from collections.abc import Iterator

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from pyrqlite import NotSupportedError
from pyrqlite._sql.pragmas.like_to_glob import with_case_sensitive_like
from pyrqlite._sql.statement import parse

TEXTS = st.text(alphabet="aAé%_*?[]^-\\", max_size=6)


@pytest.fixture(scope="module")
def databases() -> Iterator[list[sqlite3.Connection]]:
    """Two databases, with and without the PRAGMA."""
    opened = [sqlite3.connect(":memory:") for _ in range(2)]
    opened[0].execute("PRAGMA case_sensitive_like = 1")
    for database in opened:
        database.execute("CREATE TABLE t (name TEXT, [like] TEXT)")
        database.executemany("INSERT INTO t VALUES (?, ?)", [("ab", "x"), ("Ab", "X"), (None, "%")])
    yield opened
    for database in opened:
        database.close()


@given(text=TEXTS, pattern=TEXTS)
@pytest.mark.parametrize("escape", ["", r" ESCAPE '\'", " ESCAPE '['", " ESCAPE 'a'"])
def test_patterns(
    databases: list[sqlite3.Connection], escape: str, text: str, pattern: str
) -> None:
    character = escape[-2:-1]
    assume(not character or (len(pattern) - len(pattern.rstrip(character))) % 2 == 0)
    sql = f"SELECT ? LIKE ?{escape}"
    changed = with_case_sensitive_like(parse(sql)).text
    assert "GLOB" in changed
    theirs, ours = (
        database.execute(query, (text, pattern)).fetchone()
        for database, query in zip(databases, (sql, changed), strict=True)
    )
    assert ours == theirs


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT name FROM t WHERE name LIKE 'a%' AND [like] LIKE 'x'",
        "SELECT name FROM t WHERE name NOT LIKE 'a' || '%' OR name LIKE 'A%' ORDER BY 1",
        "SELECT count(*) FROM t WHERE (name) LIKE (SELECT 'a%' WHERE 'B' LIKE 'B')",
        "SELECT name LIKE CASE WHEN name LIKE 'a%' THEN 'ab' ELSE 'x' END AS found FROM t",
        "SELECT name LIKE substr('Ab%', 1, 1) || '%' = 1, like FROM t",
        "SELECT like, t.like FROM t WHERE like LIKE t.like AND lower(name) LIKE lower('AB') COLLATE nocase",
        "SELECT name LIKE NULL, name LIKE 5, name LIKE -5 FROM t",
        "SELECT name FROM t WHERE name LIKE 'a_' ESCAPE '!' LIMIT 1",
        "SELECT name AS like FROM t WHERE NOT like = 2",
        "SELECT like('a%', name), like('a!_', name, '!'), name LIKE 'a%' LIKE 1 FROM t",
    ],
)
def test_statements(databases: list[sqlite3.Connection], sql: str) -> None:
    theirs = databases[0].execute(sql).fetchall()
    assert databases[1].execute(with_case_sensitive_like(parse(sql)).text).fetchall() == theirs


def test_escape_must_be_a_literal() -> None:
    with pytest.raises(NotSupportedError, match="ESCAPE"):
        with_case_sensitive_like(parse("SELECT 'a' LIKE 'a' ESCAPE ?"))


def test_other_statements_stay() -> None:
    for sql in ("SELECT like FROM t", "CREATE VIEW v AS SELECT 1 LIKE 2", "DELETE FROM t"):
        assert with_case_sensitive_like(parse(sql)) is parse(sql)


@pytest.mark.parametrize("sql", ["SELECT 'a' LIKE -", "SELECT 'a' LIKE 'b' ||"])
def test_an_incomplete_pattern(sql: str) -> None:
    with pytest.raises(NotSupportedError, match="incomplete input"):
        with_case_sensitive_like(parse(sql))


def test_control_characters_match_only_themselves(databases: list[sqlite3.Connection]) -> None:
    sql = r"SELECT ? LIKE ? ESCAPE '\'"
    changed = with_case_sensitive_like(parse(sql)).text
    parts = ["", "\1", "\2", "\3", "\4", "\5", "%", r"\%", r"\_", "\\\\", "\\\1"]
    patterns = [first + second for first in parts for second in parts]

    for pattern in patterns:
        for text in (*patterns, "_", "\\"):
            expected = databases[0].execute(sql, (text, pattern)).fetchone()
            assert databases[1].execute(changed, (text, pattern)).fetchone() == expected


@pytest.mark.every_case
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT name LIKE 'a%', like('A%', name), name NOT LIKE 'x' ESCAPE '!', name FROM t",
        "SELECT * FROM (SELECT name LIKE 'a%' /* first */, name LIKE 'A%' AS named FROM t)",
        "SELECT (SELECT name LIKE 'a%' FROM t) + 1",
        "UPDATE t SET name = name RETURNING name LIKE 'a%'",
    ],
)
def test_column_names(databases: list[sqlite3.Connection], sql: str) -> None:
    theirs = databases[0].execute(sql)
    ours = databases[1].execute(with_case_sensitive_like(parse(sql)).text)

    assert (ours.description, ours.fetchall()) == (theirs.description, theirs.fetchall())
