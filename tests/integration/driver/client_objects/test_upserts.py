"""The upsert of one row can assign a Python call, which runs only when SQLite would run it."""

from typing import Any

import pytest

import pyrqlite
from pyrqlite import sqlite3
from tests.integration.driver.client_objects.steps import define
from tests.support.clients import Connect
from tests.support.sqlite_oracle import Compare

SCHEMA = """
CREATE TABLE cache (
    id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL UNIQUE, code UNIQUE,
    changed TEXT, hits INT DEFAULT 0 CHECK (hits < 50)
);
CREATE TRIGGER added AFTER INSERT ON cache BEGIN INSERT INTO log VALUES (new.name); END;
CREATE TRIGGER changing BEFORE UPDATE ON cache BEGIN INSERT INTO log VALUES (new.changed); END;
INSERT INTO cache (name, code) VALUES ('old', 1);
"""
INSERT = "INSERT INTO cache (name, changed) VALUES (:name, counter())"
STATE = [
    "SELECT * FROM cache",
    "SELECT * FROM log",
    "SELECT * FROM sqlite_sequence WHERE name = 'cache'",
    "SELECT counter()",
]


@pytest.fixture(autouse=True)
def _schema(compare: Compare) -> None:
    compare(define)
    compare(lambda connection: connection.executescript(SCHEMA))


@pytest.mark.every_case
@pytest.mark.parametrize("isolation_level", ["", None], ids=["implicit", "autocommit"])
@pytest.mark.parametrize(
    "sql",
    [
        f"{INSERT} ON CONFLICT (name) DO UPDATE SET changed = counter()",
        f"{INSERT} ON CONFLICT DO UPDATE /* update */ SET changed = counter() RETURNING id, changed",
        f"{INSERT} ON CONFLICT DO UPDATE SET hits = counter(), changed = kinds(counter(), :name, 1.5)",
        f"{INSERT} ON CONFLICT DO UPDATE SET changed = shout(:name) || '!', hits = hits + 1",
        f"{INSERT} ON CONFLICT DO UPDATE SET changed = coalesce(NULL, counter(), counter())",
        f"{INSERT} ON CONFLICT DO UPDATE SET changed = json_array(counter()) RETURNING changed",
        f"{INSERT} ON CONFLICT DO UPDATE SET changed = json_array(counter()), code = json_array(1)",
        f"{INSERT} ON CONFLICT DO UPDATE SET changed = fails(1)",
        f"{INSERT} ON CONFLICT DO UPDATE SET hits = 50 + counter()",
        f"{INSERT} ON CONFLICT DO UPDATE SET changed = excluded.changed",
        "INSERT INTO cache (name, code) VALUES (:name, 1) ON CONFLICT (name) DO UPDATE SET hits = counter()",
        "INSERT INTO cache (name, hits) VALUES (:name, 50) ON CONFLICT DO UPDATE SET hits = counter()",
        "REPLACE INTO cache (name, code) VALUES (:name, 1) ON CONFLICT (name) DO UPDATE SET hits = counter()",
    ],
)
def test_same_as_sqlite(compare: Compare, sql: str, isolation_level: str | None) -> None:
    compare(lambda connection: setattr(connection, "isolation_level", isolation_level))

    for name in "new", "old", "new", "last":

        def upsert(connection: Any, name: str = name) -> Any:
            cursor = connection.execute(sql, {"name": name})
            return cursor.fetchall(), cursor.rowcount

        compare(upsert)
        compare(lambda connection: connection.in_transaction)

    compare(lambda connection: connection.commit())
    for query in STATE:
        compare(lambda connection, query=query: connection.execute(query))  # type: ignore[misc]


@pytest.mark.every_case
@pytest.mark.parametrize(
    "script",
    [
        f"{INSERT}, ('old', 1) ON CONFLICT DO UPDATE SET hits = counter()",
        "INSERT INTO cache (name) SELECT :name WHERE true ON CONFLICT DO UPDATE SET hits = counter()",
        f"{INSERT} ON CONFLICT DO UPDATE SET hits = hits + counter()",
        f"{INSERT} ON CONFLICT DO UPDATE SET hits = (SELECT counter() FROM log)",
        f"{INSERT} ON CONFLICT DO UPDATE SET hits = counter() WHERE hits > 5",
        f"{INSERT} ON CONFLICT DO UPDATE SET hits = counter(), hits = counter()",
        f"{INSERT} ON CONFLICT DO UPDATE SET hits = counter(), id = counter()",
        f"{INSERT} ON CONFLICT DO UPDATE SET (hits, code) = (counter(), 2)",
        f"{INSERT} ON CONFLICT DO UPDATE SET hits = counter() + last_insert_rowid()",
        f"{INSERT} ON CONFLICT DO UPDATE SET hits = counter() RETURNING shout(name)",
        f"{INSERT} ON CONFLICT DO UPDATE SET code = json_array(counter()) RETURNING json_array(code)",
        f"{INSERT} ON CONFLICT (code) DO UPDATE SET hits = counter() ON CONFLICT DO NOTHING",
        "INSERT OR IGNORE INTO cache (name) VALUES (:name) ON CONFLICT DO UPDATE SET hits = counter()",
        f"""CREATE TRIGGER skip BEFORE INSERT ON cache BEGIN SELECT RAISE(IGNORE); END;\n
            {INSERT} ON CONFLICT DO UPDATE SET hits = counter()""",
        """CREATE TABLE tag (name UNIQUE, uses NOT NULL ON CONFLICT IGNORE);\n
           INSERT INTO tag (name) VALUES (:name) ON CONFLICT DO UPDATE SET uses = counter()""",
    ],
)
def test_other_forms_are_refused(connection: sqlite3.Connection, script: str) -> None:
    setup, _, sql = script.rpartition(";\n")
    connection.executescript(setup)
    before = list(connection.iterdump())

    for name in "new", "old":
        with pytest.raises(sqlite3.NotSupportedError, match="most ON CONFLICT clauses"):
            connection.execute(sql, {"name": name})

    connection.commit()
    assert list(connection.iterdump()) == before


PAGES = """
    CREATE TABLE page (name PRIMARY KEY, edit, notes DEFAULT (json_array()) {column});
    CREATE TABLE audit (entry {audit_column});
    CREATE TABLE archive (entry);
    INSERT INTO page (name) VALUES ('home');
    CREATE TRIGGER first AFTER {event} ON page BEGIN INSERT INTO audit VALUES ({first}); END;
    CREATE TRIGGER second AFTER INSERT ON audit BEGIN INSERT INTO archive VALUES ({second}); END;
"""
EDITS = [
    "INSERT INTO page (name) VALUES ('home') ON CONFLICT DO UPDATE SET edit = json_array(shout('a'))",
    "UPDATE page SET edit = json_array(shout('a'))",
]


def pages(**changes: str) -> str:
    """Return a schema in which two triggers pass a page's `edit` on to the table `archive`."""
    defaults = {"event": "UPDATE", "first": "new.edit", "second": "new.entry"}
    return PAGES.format_map({"column": "", "audit_column": "", **defaults, **changes})


@pytest.mark.every_case
@pytest.mark.parametrize(
    "changes",
    [
        {"first": "json_object('edit', new.edit)"},
        {"second": "json_object('edit', new.entry)"},
        {"column": ", copy AS (edit)", "first": "json_array(new.copy)"},
        {"column": ", CHECK (json_array(edit) NOT LIKE '[\"%')"},
        {"audit_column": ", nested AS (json_array(entry)) STORED"},
    ],
    ids=["trigger", "second trigger", "through a column", "check", "other table's column"],
)
def test_json_that_would_be_quoted_is_refused(
    connection: sqlite3.Connection, changes: dict[str, str]
) -> None:
    connection.executescript(pages(**changes))

    for sql in EDITS:
        with pytest.raises(sqlite3.NotSupportedError):
            connection.execute(sql)

    connection.commit()
    assert connection.execute("SELECT edit FROM page").fetchall() == [(None,)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"first": "json_array(new.name)"},
        {"first": "new.name", "second": "json_array(new.entry)"},
        {"first": "length(new.edit)", "second": "json_array(new.entry)"},
        {"event": "INSERT", "first": "json_array(new.edit)"},
        {"first": "json_object('edit', json(new.edit))"},
        {"first": "json_array(old.edit)"},
        {"first": "json_set(new.edit, '$[#]', 1)"},
    ],
    ids=str,
)
def test_json_that_nothing_nests(compare: Compare, changes: dict[str, str]) -> None:
    compare(lambda connection: connection.executescript(pages(**changes)))

    for sql in EDITS:
        compare(lambda connection, sql=sql: connection.execute(sql).rowcount)  # type: ignore[misc]
        compare(lambda connection: connection.execute("SELECT * FROM page, archive"))


def test_python_result_is_no_json(compare: Compare) -> None:
    compare(lambda connection: connection.executescript(pages(first="json_array(new.edit)")))

    sql = EDITS[0].replace("json_array(shout('a'))", "shout(json_array('a'))")
    compare(lambda connection: connection.execute(sql).rowcount)
    compare(lambda connection: connection.execute("SELECT * FROM archive"))


def test_inserted_json_that_nothing_nests(compare: Compare) -> None:
    compare(lambda connection: connection.executescript(pages(event="INSERT")))

    sql = "INSERT INTO page (name, edit) SELECT 'copy', json_array(shout(name)) FROM page"
    compare(lambda connection: connection.execute(sql).rowcount)
    compare(lambda connection: connection.execute("SELECT * FROM archive"))


def test_trigger_that_updates_its_own_table(compare: Compare) -> None:
    trigger = "CREATE TRIGGER copy AFTER UPDATE ON page BEGIN UPDATE page SET notes = new.edit; END"
    compare(lambda connection: connection.executescript(pages() + trigger))

    compare(lambda connection: connection.execute(EDITS[0]).rowcount)
    compare(lambda connection: connection.execute("SELECT * FROM page"))


def test_excluded_column_replaces_a_refused_form(compare: Compare) -> None:
    sql = f"{INSERT} ON CONFLICT DO UPDATE SET changed = coalesce(changed, excluded.changed)"
    rows = [{"name": "old"}, {"name": "new"}, {"name": "old"}]
    compare(lambda connection: connection.executemany(sql, rows).rowcount)
    compare(lambda connection: connection.execute("SELECT name, changed FROM cache ORDER BY id"))


def test_executemany_is_refused(connection: sqlite3.Connection) -> None:
    sql = f"{INSERT} ON CONFLICT DO UPDATE SET hits = counter()"
    with pytest.raises(sqlite3.NotSupportedError):
        connection.executemany(sql, [{"name": "old"}, {"name": "new"}])


def test_pipeline_is_refused(connect: Connect) -> None:
    client = connect()
    client.create_function("counter", 0, lambda: 1)
    client.execute("BEGIN")
    with client.pipeline(), pytest.raises(pyrqlite.NotSupportedError):
        client.execute(f"{INSERT} ON CONFLICT DO UPDATE SET hits = counter()", {"name": "old"})
    client.rollback()


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
def test_concurrent_insert_does_not_swallow_the_upsert(connect: Connect, level: str) -> None:
    client = connect(isolation_level=level)
    client.create_function("counter", 0, lambda: 7)
    client.execute(f"{INSERT} ON CONFLICT DO UPDATE SET hits = counter()", {"name": "new"})

    other = connect(autocommit=True)
    other.execute("INSERT INTO cache (name) VALUES ('new')")
    with pytest.raises(pyrqlite.SerializationError):
        client.commit()
