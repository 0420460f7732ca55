"""A Python function or a TEMP object does not change what the rest of a statement means."""

import sqlite3 as standard
from contextlib import closing
from typing import Any

import apsw
import pytest

from pyrqlite import Connection, DatabaseError, NotSupportedError, sqlite3
from tests.support.clients import query
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import Compare

pytestmark = pytest.mark.every_case


@pytest.fixture
def schema_script() -> str:
    return """
        CREATE TABLE file (id INTEGER PRIMARY KEY, path BLOB, terms TEXT);
        CREATE VIEW matching AS SELECT id, path GLOB '*b*' FROM file WHERE path LIKE 'a%';
        INSERT INTO file VALUES (1, CAST('abc' AS BLOB), 'end of month');
    """


@pytest.fixture
def python(other: Connection) -> Connection:
    other.create_function("same", 1, lambda value: value)
    return other


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT id FROM file WHERE same(path LIKE '%b%')",
        "SELECT id FROM file WHERE glob('a*', same(path))",
        "SELECT same(path) LIKE '%b%' FROM file",
        "SELECT id FROM file WHERE id = same(x'61' LIKE 'a')",
        "SELECT \"path GLOB '*b*'\" FROM matching WHERE same(id) = 1",
    ],
)
def test_pattern_matches_a_blob(python: Connection, sql: str) -> None:
    assert query(python, sql) == [(1,)]


def test_pattern_matches_a_blob_in_a_temporary_table(python: Connection) -> None:
    python.execute("CREATE TEMP TABLE copy AS SELECT * FROM file")

    assert python.execute("DELETE FROM copy WHERE path LIKE ?", ["a%"]).rowcount == 1


def test_pattern_uses_the_index_of_a_temporary_table(python: Connection) -> None:
    python.execute("CREATE TEMP TABLE seen (path TEXT UNIQUE, size)")
    python.execute("INSERT INTO seen VALUES ('ab', 1), ('aa', 2)")

    # A scan would return the rows in the order of their insertion.
    assert query(python, "SELECT size FROM seen WHERE path GLOB 'a*'") == [(2,), (1,)]


def test_column_keeps_its_name(python: Connection) -> None:
    cursor = python.execute("SELECT path LIKE 'a%' FROM file WHERE same(id) = 1")

    assert [column[0] for column in cursor.description or ()] == ["path LIKE 'a%'"]


def test_like_in_python_gets_the_stored_value(python: Connection) -> None:
    python.create_function("like", 2, lambda _, value: type(value).__name__)

    assert query(python, "SELECT path LIKE 'a%' FROM file") == [("bytes",)]


@pytest.mark.parametrize(
    ("call", "value"),
    [
        ("date('2027-02-10', ?)", "end of month"),
        ("date(?, CASE WHEN 1 THEN 'weekday -' || 1 END)", "2027-02-10"),
        ("date('2027-02-10', coalesce(terms, ?))", "end of month"),
        ("date('2027-02-10', CASE WHEN 0 THEN '+1 day' ELSE ? END)", "end of month"),
        ("printf('%d %J', 1, ?)", "tea"),
    ],
)
def test_argument_that_a_node_lacks_is_refused(python: Connection, call: str, value: str) -> None:
    with pytest.raises(NotSupportedError, match="a node may not know"):
        python.execute(f"UPDATE file SET terms = same({call})", [value])


def test_text_that_resembles_such_an_argument(python: Connection) -> None:
    modifier = "CASE terms WHEN 'end of month' THEN '+1 month' END"
    sql = f"SELECT same(date('2027-02-10', {modifier})), same(printf('%%J %s', '%J')) FROM file"

    assert query(python, sql) == [("2027-03-10", "%J %J")]


@pytest.mark.parametrize(
    "assignments",
    ["terms = same(1), missing = 1", "terms = same(1), path = missing(1)", "terms = same(1, 2)"],
)
def test_invalid_upsert_inserts_nothing(python: Connection, assignments: str) -> None:
    with pytest.raises(DatabaseError):
        python.execute(f"INSERT INTO file (id) VALUES (2) ON CONFLICT DO UPDATE SET {assignments}")

    assert query(python, "SELECT id FROM file") == [(1,)]


@pytest.mark.parametrize("insert", ["INSERT INTO log VALUES (1)", "INSERT INTO draft VALUES (1)"])
@pytest.mark.parametrize("commits", [False, True])
def test_temporary_objects_read_the_connections_rowid(
    compare: Compare, insert: str, commits: bool
) -> None:
    def run(connection: Any) -> Any:
        connection.executescript("""
            CREATE TEMP TABLE draft (state);
            CREATE TEMP TABLE saved (note, earlier DEFAULT (last_insert_rowid()));
            CREATE TEMP VIEW newest AS SELECT last_insert_rowid() AS id;
            INSERT INTO draft VALUES ('open');
            CREATE TEMP TRIGGER link AFTER UPDATE ON draft WHEN new.state = 'done' BEGIN
                INSERT INTO saved (note) VALUES (last_insert_rowid());
                INSERT INTO saved (note) VALUES (last_insert_rowid());
            END
        """)
        connection.execute(insert)
        if commits:
            connection.commit()
        connection.execute("UPDATE draft SET state = 'done' WHERE state = 'open'")
        return connection.execute("SELECT * FROM saved, newest")

    assert len(compare(run)[1]) == 2


@pytest.mark.parametrize("database", ["temp", "scratch"])
def test_private_objects_read_the_connections_counters(
    server: RunningServer, database: str
) -> None:
    counters = "last_insert_rowid(), changes(), total_changes()"

    def run(connection: Any) -> Any:
        connection.executescript(f"""
            CREATE TABLE note (id INTEGER PRIMARY KEY);
            ATTACH ':memory:' AS scratch;
            CREATE TABLE {database}.draft AS SELECT 'open' AS state;
            CREATE TABLE {database}.saved (id, changed, total);
            CREATE VIEW {database}.newest AS SELECT last_insert_rowid(), changes();
            CREATE TRIGGER {database}.link AFTER UPDATE ON draft BEGIN
                INSERT INTO saved VALUES ({counters});
                INSERT INTO saved VALUES ({counters});
            END
        """)
        connection.execute("INSERT INTO note VALUES (7), (8), (9)")
        connection.execute("UPDATE draft SET state = 'done'")
        connection.executemany(f"INSERT INTO saved SELECT {counters} FROM note LIMIT ?", [[2], [1]])
        connection.execute("DELETE FROM note WHERE id > 7")
        connection.commit()
        return connection.execute("SELECT * FROM saved, newest").fetchall()

    with closing(sqlite3.connect(server.url)) as ours, closing(standard.connect("")) as oracle:
        assert run(ours) == run(oracle)


def test_modifier_that_is_not_text(python: Connection) -> None:
    assert query(python, "SELECT same(date('2027-02-10', ?))", None) == [(None,)]


def test_write_uses_the_index_of_a_temporary_table(python: Connection) -> None:
    python.execute("CREATE TEMP TABLE seen (path TEXT UNIQUE, size)")
    python.execute("INSERT INTO seen VALUES ('ab', 1), ('aa', 2)")
    python.execute("CREATE TEMP TABLE found AS SELECT size FROM seen WHERE path GLOB 'a*'")

    assert query(python, "SELECT size FROM found") == [(2,), (1,)]


def test_pattern_keeps_a_required_index_usable(python: Connection) -> None:
    python.execute("CREATE INDEX ending ON file (id) WHERE terms LIKE 'end%'")
    sql = "SELECT id FROM file INDEXED BY ending WHERE terms LIKE 'end%' AND same(id) = 1"

    assert query(python, sql) == [(1,)]


def test_json_that_the_server_would_nest_differently_is_refused(
    python: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    [(version,)] = query(python, "SELECT sqlite_version()")
    is_newer = int(version.split(".")[1]) >= 54
    monkeypatch.setattr(apsw, "sqlite_lib_version", lambda: "3.53.0" if is_newer else "3.54.0")
    sql = "SELECT json_array({}) FROM file WHERE same(id) = 1"

    with pytest.raises(NotSupportedError, match="nests the JSON"):
        python.execute(sql.format("(SELECT json_array(id))"))
    assert query(python, sql.format("json((SELECT json_array(id)))")) == [("[[1]]",)]


def test_invalid_text_is_not_passed_to_a_function(python: Connection) -> None:
    python.execute("UPDATE file SET terms = CAST(x'ff' AS TEXT)")
    python.text_factory = bytes

    with pytest.raises(DatabaseError, match="Could not decode"):
        python.execute("SELECT id FROM file WHERE same(terms) <> ''")
