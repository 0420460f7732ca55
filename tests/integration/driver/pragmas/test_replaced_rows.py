"""Under `recursive_triggers`, REPLACE has SQLite's result, or a refusal that names the cause."""

import sqlite3 as standard
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from pyrqlite import sqlite3
from tests.support.servers import RunningServer

pytestmark = pytest.mark.main

SETUP = """
CREATE TABLE log (what);
PRAGMA foreign_keys = ON;
PRAGMA recursive_triggers = ON;
"""
USER = """
CREATE TABLE user (id INTEGER PRIMARY KEY, name TEXT UNIQUE, age);
INSERT INTO user VALUES (-1, 'unknown', 0), (1, 'Ann', 30), (2, 'Bob', 40);
"""
POST = """
CREATE TABLE post (user REFERENCES user ON DELETE CASCADE ON UPDATE CASCADE);
INSERT INTO post VALUES (1), (2);
"""
REPLACE = "REPLACE INTO user VALUES (1, 'Cy', 50)"
REPLACE_TWO = "REPLACE INTO user VALUES (1, 'Bob', 50)"


def trigger(event: str, step: str, name: str = "gone") -> str:
    return f"CREATE TRIGGER {name} {event} BEGIN {step}; END;"


def logs(event: str, value: str, name: str = "gone") -> str:
    return trigger(event, f"INSERT INTO log VALUES ({value})", name)


GONE = logs("AFTER DELETE ON user", "old.name")
GOING = logs("BEFORE DELETE ON user", "old.name")

# name: (schema, writes)
EMULATED = {
    "two rows": (USER + GONE, [REPLACE_TWO]),
    "generated key": (
        "CREATE TABLE file (id INTEGER PRIMARY KEY, folder, name, path AS (folder || name) UNIQUE);"
        "INSERT INTO file VALUES (1, 'x', 'a'), (2, 'x', 'b');"
        + logs("AFTER DELETE ON file", "old.path"),
        ["UPDATE OR REPLACE file SET name = 'a' WHERE id = 2"],
    ),
    "affinity and collation": (
        "CREATE TABLE tag (id INTEGER PRIMARY KEY, name COLLATE NOCASE UNIQUE, n INT);"
        "INSERT INTO tag VALUES (1, 'tea', 5);"
        + logs("AFTER DELETE ON tag", "(old.id = '1') || (old.name = 'TEA') || (old.n = '5')"),
        ["REPLACE INTO tag VALUES (2, 'Tea', 0)"],
    ),
    "defaults": (
        "CREATE TABLE new (a NOT NULL UNIQUE DEFAULT none, b TEXT NOT NULL UNIQUE DEFAULT 5);"
        "INSERT INTO new VALUES ('none', 1), ('other', 5);"
        + logs("BEFORE DELETE ON new", "old.rowid"),
        ["REPLACE INTO new VALUES (NULL, NULL)"],
    ),
    "the key -1": (
        USER + GONE,
        [
            "REPLACE INTO user (name) VALUES ('Cy')",
            "REPLACE INTO user VALUES (NULL, 'Ann', 1)",
            "REPLACE INTO user VALUES (-1, 'nobody', 1)",
        ],
    ),
    "the key -1 and a BEFORE trigger": (
        USER + GOING,
        [
            "REPLACE INTO user (name) VALUES ('Ann')",
            "UPDATE OR REPLACE user SET id = -1 WHERE id = 2",
        ],
    ),
    "quota": (
        USER
        + GONE
        + trigger("BEFORE INSERT ON user", "SELECT RAISE(ABORT, 'full') FROM log", "quota"),
        [REPLACE, REPLACE],
    ),
    "shared audit table": (
        USER + POST + GONE + logs("AFTER DELETE ON post", "'post'", "post_gone"),
        [REPLACE],
    ),
    "children are archived first": (
        USER + POST + logs("BEFORE DELETE ON user", "(SELECT count(*) FROM post)"),
        [REPLACE],
    ),
    "counter in the parent": (
        USER
        + "CREATE TABLE pet (name PRIMARY KEY, user REFERENCES user ON DELETE CASCADE);"
        + "INSERT INTO pet VALUES ('Rex', 1);"
        + trigger("AFTER DELETE ON pet", "UPDATE user SET age = age - 1 WHERE id = old.user"),
        ["REPLACE INTO pet VALUES ('Rex', 2)"],
    ),
    "upsert": (
        USER + GONE,
        [f"{write} ON CONFLICT (name) DO UPDATE SET age = 0" for write in (REPLACE_TWO, REPLACE)],
    ),
    "in a trigger": (
        USER
        + GONE
        + "CREATE TABLE inbox (name);"
        + trigger("AFTER INSERT ON inbox", "REPLACE INTO user (name) VALUES (new.name)", "copy"),
        ["INSERT INTO inbox VALUES ('Ann'), ('Cy'), ('Cy')"],
    ),
    "a new row that is rejected first": (
        "CREATE TABLE seat (id INTEGER PRIMARY KEY, place UNIQUE ON CONFLICT REPLACE,"
        " guest NOT NULL, UNIQUE (guest)); INSERT INTO seat VALUES (1, 'a', 'Ann'), (2, 'b', 'Bob');"
        + trigger("BEFORE DELETE ON seat", "SELECT RAISE(ABORT, 'taken')"),
        [
            "INSERT INTO seat VALUES (3, 'c', 'Cy')",
            "REPLACE INTO seat VALUES (1, 'a', NULL)",
            "INSERT INTO seat VALUES (4, 'a', 'Bob')",
            "INSERT INTO seat VALUES (4, 'd', 'Bob')",
            "INSERT INTO seat VALUES (2, 'a', 'Di')",
            "UPDATE seat SET place = 'a', guest = 'Cy' WHERE id = 2",
            "INSERT INTO seat VALUES (4, 'a', 'Di')",
            "UPDATE seat SET place = 'a' WHERE id = 2",
            "REPLACE INTO seat VALUES (4, 'd', 'Bob')",
        ],
    ),
    "cycle through keys that are off": (
        USER
        + POST
        + trigger("AFTER DELETE ON post", "DELETE FROM user WHERE id = old.user")
        + "PRAGMA foreign_keys = OFF;",
        ["DELETE FROM post WHERE user = 1", "DELETE FROM user WHERE id = 2"],
    ),
    "action of keys that are off": (
        USER
        + POST
        + GONE
        + logs("AFTER DELETE ON post", "'post'", "post_gone")
        + "PRAGMA foreign_keys = OFF;",
        [REPLACE_TWO],
    ),
    "trigger that deletes a parent while keys are off": (
        USER
        + POST
        + "CREATE TABLE badge (name PRIMARY KEY, user); INSERT INTO badge VALUES ('gold', 1);"
        + trigger("AFTER DELETE ON badge", "DELETE FROM user WHERE id = old.user")
        + "PRAGMA foreign_keys = OFF;",
        ["REPLACE INTO badge VALUES ('gold', 2)"],
    ),
    "no conflict": (
        USER + logs("AFTER DELETE ON user", "(SELECT count(*) FROM user)"),
        ["REPLACE INTO user VALUES (3, 'Cy', 0)"],
    ),
}

# name: (schema, write, a part of the message)
REFUSED = {
    "recount": (
        USER + logs("AFTER DELETE ON user", "(SELECT count(*) FROM user)", '"it\'s"'),
        REPLACE,
        "trigger it's uses that table",
    ),
    "rollback": (
        USER + trigger("BEFORE DELETE ON user", "SELECT RAISE(ROLLBACK, 'users stay')"),
        REPLACE,
        r"trigger gone may run RAISE\(ROLLBACK\)",
    ),
    "full-text content": (
        USER
        + "CREATE VIRTUAL TABLE search USING fts4(name, content=user);"
        + trigger("AFTER DELETE ON user", "DELETE FROM search WHERE docid = old.id"),
        REPLACE,
        "trigger gone uses that table",
    ),
    "restricted parent": (
        USER
        + "CREATE TABLE pet (name PRIMARY KEY, user REFERENCES user ON DELETE RESTRICT);"
        + "INSERT INTO pet VALUES ('Rex', 1);"
        + trigger("AFTER DELETE ON pet", "DELETE FROM user WHERE id = old.user"),
        "REPLACE INTO pet VALUES ('Rex', 2)",
        "trigger gone uses that table, or a foreign key",
    ),
    "quota": (
        USER
        + GOING
        + trigger("BEFORE INSERT ON user", "SELECT RAISE(ABORT, 'full') FROM log", "quota"),
        REPLACE,
        "trigger gone shares table log with trigger quota",
    ),
    "two rows and a shared audit table": (
        USER + POST + GONE + logs("AFTER DELETE ON post", "'post'", "post_gone"),
        REPLACE_TWO,
        r"triggers \(gone\) share table log",
    ),
    "update action": (
        USER + POST + GONE + logs("AFTER UPDATE ON post", "'moved'", "moved"),
        "UPDATE OR REPLACE user SET id = 1 WHERE id = 2",
        "trigger gone shares table log with an ON UPDATE action",
    ),
    "cascade to the updated row": (
        "CREATE TABLE node (id INTEGER PRIMARY KEY, up REFERENCES node ON DELETE CASCADE);"
        "INSERT INTO node VALUES (1, NULL), (2, 1);" + logs("AFTER DELETE ON node", "old.id"),
        "UPDATE OR REPLACE node SET id = 1 WHERE id = 2",
        "a foreign key action also changes that table",
    ),
    "conflict that an action makes": (
        "CREATE TABLE node (id INTEGER PRIMARY KEY, up UNIQUE DEFAULT 3"
        " REFERENCES node ON DELETE SET DEFAULT);"
        "INSERT INTO node VALUES (1, NULL), (2, 1), (3, NULL);"
        + logs("AFTER DELETE ON node", "old.id"),
        "REPLACE INTO node VALUES (1, 3)",
        "a foreign key action also changes that table",
    ),
    "text that may have been invalid UTF-8": (
        USER + logs("AFTER DELETE ON user", "'\ufffd'"),
        REPLACE,
        "trigger gone cannot be parsed",
    ),
    "returning": (
        USER + GONE,
        f"{REPLACE} RETURNING (SELECT count(*) FROM log)",
        "trigger gone writes table log, which RETURNING reads",
    ),
    "earlier rowid": (
        USER
        + trigger(
            "AFTER DELETE ON user",
            "INSERT INTO log SELECT 1 WHERE 0; INSERT INTO log VALUES (last_insert_rowid())",
        ),
        REPLACE,
        "trigger gone may read the last_insert_rowid",
    ),
    "the key -1": (USER + GOING, "REPLACE INTO user VALUES (-1, 'x', 0)", "trigger gone .* key -1"),
    "partial index": (
        USER + GONE + "CREATE UNIQUE INDEX adult ON user (age) WHERE age > 17;",
        REPLACE,
        "index adult is partial",
    ),
    "key generated from the rowid": (
        "CREATE TABLE slot (id INTEGER PRIMARY KEY, place AS (id % 2));"
        "CREATE UNIQUE INDEX ring ON slot (place);" + logs("AFTER DELETE ON slot", "old.id"),
        "REPLACE INTO slot VALUES (NULL), (NULL), (NULL)",
        "index ring is generated from the rowid",
    ),
    "conflict that a trigger makes": (
        USER + GONE + trigger("BEFORE INSERT ON user", "UPDATE user SET id = 3 WHERE id = 2", "up"),
        "REPLACE INTO user VALUES (3, 'Cy', 0)",
        "trigger up also changes it",
    ),
}


def contents(connection: Any) -> dict[str, list[Any]]:
    names = connection.execute(
        "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE '%pyrqlite%'"
        " AND name NOT LIKE 'search%'"
    ).fetchall()
    return {
        name: connection.execute(f"SELECT rowid, * FROM {name} ORDER BY 1").fetchall()
        for (name,) in names
    }


def run(connection: Any, writes: list[str], mode: str) -> list[Any]:
    """Return each write's row count or error, and then all rows."""
    results: list[Any] = []
    if mode == "transaction":
        connection.execute("BEGIN")
        connection.execute("SAVEPOINT first")
        connection.execute(writes[0])
        connection.execute("ROLLBACK TO first")

    for write in writes:
        try:
            if mode == "script":
                connection.executescript(f"{write}; INSERT INTO log VALUES ('next')")
            else:
                results.append(connection.execute(write).rowcount)
        except standard.IntegrityError as error:
            results.append(str(error))

    connection.commit()
    return [*results, contents(connection)]


@pytest.fixture
def connection(any_server: str) -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(any_server, isolation_level=None)) as opened:
        opened.executescript(SETUP)
        yield opened
        opened.rollback()


@pytest.mark.parametrize("mode", ["autocommit", "transaction", "script"])
@pytest.mark.parametrize("name", EMULATED)
def test_result_is_as_in_sqlite(connection: sqlite3.Connection, name: str, mode: str) -> None:
    schema, writes = EMULATED[name]
    connection.executescript(schema)
    with closing(standard.connect(":memory:", isolation_level=None)) as oracle:
        oracle.executescript(SETUP + schema)
        assert run(connection, writes, mode) == run(oracle, writes, mode)


@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN"])
@pytest.mark.parametrize("name", REFUSED)
def test_refusal_names_its_cause(connection: sqlite3.Connection, name: str, begin: str) -> None:
    schema, write, message = REFUSED[name]
    connection.executescript(schema)
    before = contents(connection)

    connection.execute(begin)
    with pytest.raises(sqlite3.NotSupportedError, match=f"{message}.*: update the old row"):
        connection.execute(write)
    connection.commit()
    assert contents(connection) == before


def test_copies_leave_the_counters_alone(connection: sqlite3.Connection) -> None:
    write = "REPLACE INTO user (name) VALUES ('Ann'), ('Bob')"
    script = f"{write}; INSERT INTO log VALUES (changes() || ' ' || last_insert_rowid())"

    def use(database: Any) -> list[Any]:
        database.executescript(USER + GONE + script)
        cursor = database.execute(write)
        return [cursor.rowcount, cursor.lastrowid, contents(database)]

    with closing(standard.connect(":memory:", isolation_level=None)) as oracle:
        oracle.executescript(SETUP)
        assert use(connection) == use(oracle)


@pytest.mark.parametrize("key", ["id", "code"])
@pytest.mark.parametrize("version", ["FTS4", "FTS5"])
def test_sqlite_utils_keeps_its_index_and_counts(
    server: RunningServer, version: str, key: str
) -> None:
    sqlite_utils = pytest.importorskip("sqlite_utils")

    def note(number: int, body: str) -> dict[str, Any]:
        return {"id": number, "code": f"c{number}", "body": body}

    def use(connection: Any) -> list[Any]:
        database = sqlite_utils.Database(connection)
        notes = database["note"]
        notes.insert_all([note(number, "tea") for number in range(1, 7)], pk=key)
        notes.create_index(["id" if key == "code" else "code"], unique=True)
        notes.enable_fts(["body"], fts_version=version, create_triggers=True)
        notes.enable_counts()

        notes.insert(note(6, "coffee"), replace=True)
        notes.insert_all([note(number, "milk") for number in (1, 9, 9)], replace=True)
        notes.insert({"id": 2, "code": "c3", "body": "water"}, replace=True)  # replaces two rows
        notes.upsert(note(4, "juice"), pk=key)

        search = "SELECT rowid FROM note_fts WHERE note_fts MATCH ? ORDER BY 1"
        words = ("tea", "coffee", "milk", "water", "juice")
        found = [database.execute(search, [word]).fetchall() for word in words]
        rows = database.execute("SELECT rowid, * FROM note ORDER BY 1").fetchall()
        return [found, rows, database.cached_counts()]

    with (
        closing(sqlite3.connect(server.url)) as connection,
        closing(standard.connect(":memory:")) as oracle,
    ):
        assert use(connection) == use(oracle)
