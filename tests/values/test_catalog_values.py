"""Queries whose result must not depend on the driver's marks, or on a node's own connection."""

from __future__ import annotations

import pytest

from pyrqlite import Connection, NotSupportedError
from tests.support.client_fixtures import client as client
from tests.support.client_fixtures import connect as connect
from tests.support.client_fixtures import other as other
from tests.support.clients import Connect, query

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


@pytest.mark.parametrize("function", ["last_insert_rowid", "changes", "total_changes"])
def test_view_with_a_counter_is_refused(
    client: Connection, other: Connection, function: str
) -> None:
    other.execute(f"CREATE VIEW newest AS SELECT body FROM note WHERE id = {function}()")
    other.execute("CREATE VIEW shown AS SELECT * FROM newest")

    with pytest.raises(NotSupportedError, match="view newest"):
        other.execute("SELECT * FROM shown")
    with pytest.raises(NotSupportedError, match="view newest"):
        list(other.cursor().stream("SELECT * FROM shown"))
    with pytest.raises(NotSupportedError, match="view newest"):
        client.execute("SELECT * FROM shown")
    client.execute("INSERT INTO note (body) VALUES ('mine')")
    with pytest.raises(NotSupportedError, match="view newest"):
        client.execute("SELECT * FROM shown")


def test_view_that_another_process_has_repaired(connect: Connect, other: Connection) -> None:
    other.execute("CREATE VIEW newest AS SELECT last_insert_rowid()")
    with pytest.raises(NotSupportedError):
        other.execute("SELECT * FROM newest")

    repair = "DROP VIEW newest; CREATE VIEW newest AS SELECT max(id) FROM note"
    connect(autocommit=True, process=1).executescript(repair)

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
