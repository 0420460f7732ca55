"""Queries whose result must not depend on the driver's marks, or on a node's own connection."""

import pytest

from pyrqlite import Connection, NotSupportedError
from tests.support.clients import Connect, query
from tests.support.clients import client as client
from tests.support.clients import connect as connect
from tests.support.clients import other as other

pytestmark = pytest.mark.every_case

MARKED = "a/*pyrqlite*/_pyrqlite_/*pyrqlite*/b"
TRIGGER = "CREATE TRIGGER stamp AFTER UPDATE OF body ON note BEGIN UPDATE note SET at = date(); END"


@pytest.fixture
def schema_script() -> str:
    return f"CREATE TABLE note (id INTEGER PRIMARY KEY, body, at); {TRIGGER}"


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT body FROM note WHERE body <> 'sqlite_master'",
        "SELECT body FROM note JOIN sqlite_schema ON name = 'note'",
        f"SELECT '{MARKED}' FROM sqlite_master LIMIT 1",
    ],
)
def test_text_keeps_its_marks(other: Connection, sql: str) -> None:
    other.execute("INSERT INTO note (body) VALUES (?)", [MARKED])

    assert query(other, sql) == [(MARKED,)]


def test_definition_has_no_marks(other: Connection) -> None:
    other.execute("INSERT INTO note (body) VALUES ('stamp')")
    other.execute("UPDATE note SET body = body")

    assert query(other, "SELECT sql FROM sqlite_master JOIN note ON name = body") == [(TRIGGER,)]
    fragment = "SELECT substr(sql, 20) FROM sqlite_master WHERE name = ?"
    assert query(other, fragment, "stamp") == [(TRIGGER[19:],)]


def test_only_the_definition_in_a_row_loses_its_marks(other: Connection) -> None:
    other.execute("INSERT INTO note (body) VALUES ('stamp')")
    other.execute("UPDATE note SET body = body")

    sql = "SELECT ?, rootpage, sql FROM sqlite_master WHERE name = 'stamp'"
    assert query(other, sql, MARKED) == [(MARKED, 0, TRIGGER)]


@pytest.mark.parametrize("function", ["last_insert_rowid", "changes", "total_changes"])
def test_view_reads_the_connections_counter(
    client: Connection, other: Connection, function: str
) -> None:
    other.execute(f"CREATE VIEW newest AS SELECT {function}() AS counter, date() AS day")
    other.execute("CREATE VIEW shown AS SELECT * FROM newest")
    other.execute("INSERT INTO note (body) VALUES ('one'), ('two')")

    assert query(client, "SELECT counter FROM shown") == [(0,)]
    client.execute("INSERT INTO note (body) VALUES ('mine')")
    for connection in (client, other):
        expected = query(connection, f"SELECT {function}()")
        assert query(connection, "SELECT counter FROM shown") == expected
        assert query(connection, "SELECT max(counter) FROM shown, note") == expected
        assert list(connection.cursor().stream("SELECT counter FROM shown")) == expected
    client.commit()


def test_view_with_an_unknown_counter(other: Connection) -> None:
    other.execute("CREATE VIEW newest AS SELECT 5 AS five, changes() AS counter FROM note")
    other.execute("INSERT INTO note (body) VALUES ('one')")
    other.execute("CREATE VIRTUAL TABLE search USING fts5(body)")

    assert query(other, "SELECT DISTINCT five FROM newest") == [(5,)]
    with pytest.raises(NotSupportedError, match=r"changes\(\) is not known"):
        other.execute("SELECT * FROM newest")


def test_view_that_another_process_has_replaced(connect: Connect, other: Connection) -> None:
    other.execute("CREATE VIEW newest AS SELECT last_insert_rowid()")
    assert query(other, "SELECT * FROM newest") == [(0,)]

    replace = "DROP VIEW newest; CREATE VIEW newest AS SELECT max(id) FROM note"
    connect(autocommit=True, process=1).executescript(replace)

    assert query(other, "SELECT * FROM newest") == [(None,)]


@pytest.mark.parametrize(
    "sql", ["SELECT * FROM pragma_quick_check", "SELECT * FROM PRAGMA_INTEGRITY_CHECK()"]
)
def test_sound_search_index_passes_its_check(other: Connection, sql: str) -> None:
    other.execute("CREATE VIRTUAL TABLE search USING fts5(body)")

    for number in range(5):
        query(other, "SELECT * FROM search('word')")
        other.execute("INSERT INTO search VALUES (?)", [f"word {number}"])
        assert query(other, sql) == [("ok",)]
