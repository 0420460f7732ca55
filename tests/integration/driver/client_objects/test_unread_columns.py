"""A query that runs in the client does not fetch the columns that it does not read."""

import sqlite3
from contextlib import closing

import pytest

from pyrqlite import Connection, events
from tests.support.io_modes import sync_only

io_mode = sync_only  # these tests do not depend on the I/O mode


@pytest.fixture
def schema_script() -> str:
    return """
        CREATE TABLE doc (id INTEGER PRIMARY KEY, title TEXT, body TEXT NOT NULL);
        CREATE VIEW bodies AS SELECT id, length(body) AS size FROM doc;
        CREATE VIEW pairs AS SELECT 1 AS one FROM doc a JOIN doc b USING (body);
        INSERT INTO doc VALUES (1, 'a', printf('%.9999c', 'x')), (2, 'bb', printf('%.9998c', 'x'));
    """


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("sql", "reads_body"),
    [
        ("SELECT count(*) FROM doc WHERE size(title) = 2", False),
        ("SELECT * FROM doc WHERE size(title) = 2", True),
        ("SELECT id FROM doc WHERE size(title) ORDER BY body", True),
        ("SELECT size FROM doc JOIN bodies ON doc.id = bodies.id WHERE size(title) = 2", True),
        ("SELECT count(*) FROM doc a JOIN doc b USING (body) WHERE size(a.title)", True),
        ("SELECT count(*) FROM doc, pairs WHERE size(title) = 2", True),
    ],
)
def test_only_read_columns_are_fetched(
    other: Connection, calls: list[events.Call], schema_script: str, sql: str, reads_body: bool
) -> None:
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(schema_script)
        plain.create_function("size", 1, len)
        expected = plain.execute(sql).fetchall()
    other.create_function("size", 1, len)
    calls.clear()

    assert other.execute(sql).fetchall() == expected

    received = sum(request.received_bytes for call in calls for request in call.requests)
    assert (received > 9000) == reads_body


def test_function_can_query_a_column_that_its_caller_does_not_read(other: Connection) -> None:
    def body_size(key: int) -> int:
        return other.execute("SELECT size(body) FROM doc WHERE id = ?", (key,)).fetchone()[0]

    other.create_function("size", 1, len)
    other.create_function("body_size", 1, body_size)

    assert other.execute("SELECT id FROM doc WHERE body_size(id) = 9998").fetchall() == [(2,)]


def test_strict_table_gets_values_of_its_types(other: Connection) -> None:
    other.execute("CREATE TABLE file (name TEXT, content BLOB) STRICT")
    other.execute("INSERT INTO file VALUES ('a', x'00')")
    other.create_function("size", 1, len)

    assert other.execute("SELECT name FROM file WHERE size(name) = 1").fetchall() == [("a",)]


def test_temp_view_reads_the_columns_of_the_table_that_it_hides(other: Connection) -> None:
    other.execute("CREATE TEMP VIEW doc AS SELECT id, body AS title FROM main.doc")
    other.create_function("size", 1, len)

    assert other.execute("SELECT id FROM doc WHERE size(title) = 9998").fetchall() == [(2,)]
