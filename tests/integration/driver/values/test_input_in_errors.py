"""Input that SQLite repeats in an error message does not affect how the driver handles the error."""

from contextlib import closing

import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite import Connection
from tests.support.meter import measure
from tests.support.servers import RunningServer

SCHEMA = """
CREATE TABLE t (id INTEGER PRIMARY KEY, j);
INSERT INTO t VALUES (1, '{}');
CREATE VIRTUAL TABLE f4 USING fts4(a);
CREATE VIRTUAL TABLE f5 USING fts5(a);
INSERT INTO f4 VALUES ('a');
INSERT INTO f5 VALUES ('a');
"""
PHRASES = [
    "UNIQUE constraint failed: t.id",
    "datatype mismatch",
    "database is locked",
    "no such table: _pyrqlite_versions",
    "has no column named",
    "string or blob too big",
    "JSON cannot hold BLOB",
    "too many terms in compound SELECT",
    "JSON path 'pyrqlite refuses: x'",
    "cannot convert x",
    "see <<a row of t>>",
    "_pyrqlite_name other",
    "pyrqlite: the rows of RETURNING are too large to keep",
    "a pyrqlite:key taken 1",
]
# Each statement fails, and repeats the parameter that is made from the template.
STATEMENTS = {
    "fts5 column": ("SELECT * FROM f5 WHERE f5 MATCH ?", '"{}": a'),
    "fts5 special query": ("SELECT * FROM f5 WHERE f5 MATCH ?", "*{}"),
    "fts5 syntax": ("SELECT * FROM f5 WHERE f5 MATCH ?", '(a) "{}"'),
    "fts5 distance": ("SELECT * FROM f5 WHERE f5 MATCH ?", 'NEAR(a b, "{}")'),
    "fts5 rank": ("SELECT * FROM f5 WHERE f5 MATCH 'a' AND rank MATCH ? ORDER BY rank", "!{}"),
    "fts5 write": ("DELETE FROM t WHERE id IN (SELECT rowid FROM f5(?))", '"{}": a'),
    "fts4": ("SELECT * FROM f4 WHERE f4 MATCH ?", '] "{}'),
    "fts4 write": ("DELETE FROM t WHERE id IN (SELECT rowid FROM f4 WHERE a MATCH ?)", '"{}'),
    "path": ("SELECT json_extract(j, ?) FROM t", "{}"),
    "path operator": ("SELECT j ->> ? FROM t", "$ {}"),
    "path in json_each": ("SELECT * FROM json_each('{}', ?)", "{}"),
    "path in update": ("UPDATE t SET j = json_set(j, ?, 1)", "{}"),
    "path in insert": ("INSERT INTO t (j) VALUES (json_remove('{}', ?)) RETURNING *", "{}"),
}


def _outcome(connection: Connection, sql: str, value: str) -> tuple[object, int]:
    """Return the kind of error that a statement raises, and its number of Raft entries."""
    kinds = []

    def fail() -> None:
        with pytest.raises(pyrqlite.Error) as caught:
            connection.execute(sql, [value]).fetchall()
        kinds.append((type(caught.value), caught.value.sqlite_errorname))

    cost = measure(fail)
    connection.rollback()
    return kinds[0], cost.entries


@pytest.mark.parametrize("mode", ["autocommit", "transaction", "sqlite3"])
def test_phrases_fail_like_other_words(server: RunningServer, mode: str) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as setup:
        setup.executescript(SCHEMA)

    connection: Connection
    if mode == "sqlite3":
        connection = pyrqlite.sqlite3.connect(server.url)
    else:
        connection = pyrqlite.connect(server.url, autocommit=mode == "autocommit")

    with closing(connection):
        for name, (sql, template) in STATEMENTS.items():
            _outcome(connection, sql, template.format("other words"))  # fill the caches
            usual_kind, usual_entries = _outcome(connection, sql, template.format("other words"))

            for phrase in PHRASES:
                kind, entries = _outcome(connection, sql, template.format(phrase))
                assert kind == usual_kind, (name, phrase)
                assert entries <= usual_entries, (name, phrase)


def test_search_term_does_not_send_a_query_through_the_log(server: RunningServer) -> None:
    sql, _ = STATEMENTS["fts5 column"]
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        _outcome(connection, sql, "missing: a")  # fill the caches

        _, entries = _outcome(connection, sql, '"no such table": a')

    assert entries == 0


@pytest.mark.every_case
@pytest.mark.parametrize("term", ["missing: a", '"a', "NEAR(a b, c)", "*a"])
def test_invalid_search_term_costs_a_write_one_entry(server: RunningServer, term: str) -> None:
    sql, _ = STATEMENTS["fts5 write"]
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        _outcome(connection, sql, "missing: a")  # fill the caches

        _, entries = _outcome(connection, sql, term)

    assert entries == 1


def test_invalid_search_term_is_not_mistaken_for_a_trigger_message(server: RunningServer) -> None:
    sql, _ = STATEMENTS["fts4 write"]
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        connection.execute(
            "CREATE TRIGGER g AFTER DELETE ON t BEGIN SELECT RAISE(ABORT, OLD.j); END"
        )

        with pytest.raises(pyrqlite.OperationalError, match="malformed MATCH"):
            connection.execute(sql, ['"a'])
