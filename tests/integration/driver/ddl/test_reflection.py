"""After ten dry runs, schema queries that follow uncommitted DDL run on a copy."""

import math
from collections.abc import Sequence
from contextlib import closing, nullcontext
from typing import Any

import apsw.sqlite_extra
import pytest

import pyrqlite
from pyrqlite import Connection
from pyrqlite.events import Call
from pyrqlite.hooks import migration_hooks
from tests.support.clients import Connect
from tests.support.io_modes import asyncio_is_slow
from tests.support.meter import calls_of, measure

io_mode = asyncio_is_slow
SCHEMA = """
CREATE TABLE run (id INTEGER PRIMARY KEY AUTOINCREMENT, name varchar(9) NOT NULL DEFAULT 'a', UNIQUE (name, id));
CREATE INDEX by_name ON run (name COLLATE NOCASE DESC) WHERE id > 0;
CREATE TABLE task (run REFERENCES run ON DELETE CASCADE, n int, twice AS (2 * n), PRIMARY KEY (run, n));
CREATE VIRTUAL TABLE log USING fts5 (line);
CREATE VIEW names AS SELECT name FROM run;
CREATE TRIGGER note AFTER INSERT ON run BEGIN INSERT INTO log VALUES (new.name); END;
INSERT INTO run (name) VALUES ('first');
ANALYZE;
"""
MIGRATION = [
    "ALTER TABLE task RENAME TO step",
    "ALTER TABLE step ADD COLUMN state TEXT REFERENCES k (key)",
    "CREATE UNIQUE INDEX by_state ON step (lower(state))",
    "DROP TABLE plain",
]
BOTH = "(SELECT * FROM sqlite_master UNION ALL SELECT * FROM sqlite_temp_master)"
FROM_COPY = [
    *(
        f'PRAGMA {schema}.{name}("{table}")'
        for name in ("table_info", "table_xinfo", "index_list", "foreign_key_list")
        for schema, table in (("main", "RUN"), ("main", "step"), ("main", "task"), ("temp", "run"))
    ),
    "PRAGMA index_info(sqlite_autoindex_step_1)",
    "PRAGMA index_xinfo('by_name')",
    "PRAGMA table_info(sqlite_sequence)",
    f"SELECT sql FROM {BOTH} WHERE name = 'step' AND type in ('table', 'view')",
    "SELECT type, name, sql FROM sqlite_schema WHERE name NOT LIKE '_pyrqlite%' ORDER BY name",
    "SELECT count(*) FROM sqlite_master WHERE type = 'table' AND lower(name) = 'step'",
    "SELECT EXISTS (SELECT 1 FROM sqlite_master WHERE name = 'by_state')",
    "SELECT count(*) FROM pragma_table_info('step') WHERE name = 'state'",
    "SELECT name, partial FROM pragma_index_list('RUN')",
    "SELECT name FROM sqlite_master WHERE tbl_name = 'log_data'",
    "SELECT name FROM sqlite_master WHERE type = 'view' ORDER BY name",
]
FROM_SERVER = [
    "SELECT * FROM sqlite_master WHERE name = 'by_name'",
    "SELECT rowid FROM sqlite_master WHERE name = 'run'",
    "SELECT name FROM sqlite_master WHERE name = 'run' AND 'first' IN names",
    "SELECT seq FROM sqlite_master JOIN sqlite_sequence USING (name)",
    "PRAGMA table_info(names)",
    "SELECT type FROM pragma_table_info('names')",
    "SELECT c.name FROM sqlite_master AS t, pragma_table_info(t.name) AS c WHERE t.name = 'step'",
    "SELECT name FROM pragma_table_info('run') WHERE (1, 'first') IN run",
    "SELECT count(*) FROM sqlite_master, json_each('[1, 2]') WHERE name = 'run'",
    "SELECT substr(name, 2) FROM sqlite_master WHERE name = 'run'",
]


def results_of(connection: Connection, queries: Sequence[str]) -> list[Any]:
    cursors = map(connection.execute, queries)
    return [
        ([column[0] for column in cursor.description or ()], cursor.fetchall())
        for cursor in cursors
    ]


@pytest.fixture(autouse=True)
def _schema(other: Connection) -> None:
    other.executescript(SCHEMA)


def migrate(connection: Connection) -> None:
    """Change the schema, then run reflection queries until the transaction answers them itself."""
    for statement in MIGRATION:
        connection.execute(statement)
    results_of(connection, FROM_COPY)


def test_reflection_matches_server(client: Connection, other: Connection) -> None:
    migrate(client)
    assert measure(lambda: results_of(client, FROM_COPY)).requests == []
    found = results_of(client, FROM_COPY + FROM_SERVER)
    client.commit()
    assert found == results_of(other, FROM_COPY + FROM_SERVER)


def test_results_follow_ddl_and_savepoints(client: Connection) -> None:
    migrate(client)
    before = results_of(client, FROM_COPY)
    client.execute("SAVEPOINT s")
    client.execute("ALTER TABLE step ADD COLUMN late")
    assert measure(lambda: results_of(client, FROM_COPY)).entries == 0
    assert client.execute("PRAGMA table_info(step)").fetchall()[-1][1] == "late"
    client.execute("ROLLBACK TO s")
    assert results_of(client, FROM_COPY) == before
    client.commit()


@pytest.mark.parametrize(
    "check",
    [
        "PRAGMA table_info(added)",
        "SELECT name FROM pragma_table_info('added')",
        "SELECT count(*) FROM sqlite_master WHERE name = 'added'",
        "SELECT name FROM sqlite_master WHERE type = 'table'",
        "SELECT name FROM pragma_table_info('added', 'main') WHERE pk = ?",
    ],
)
def test_only_the_first_checks_between_ddl_need_dry_runs(
    client: Connection, calls: list[Call], check: str
) -> None:
    client.execute("CREATE TABLE added (id INTEGER PRIMARY KEY)")
    for number in range(30):
        client.execute(check, [1] * check.count("?"))
        client.execute(f"ALTER TABLE added ADD COLUMN c{number}")

    assert sum(len(call.dry_runs) for call in calls) == 10
    client.commit()


@pytest.mark.parametrize(
    ("sql", "needs_server"),
    [
        ("PRAGMA user_version = 3", False),
        ("PRAGMA defer_foreign_keys = ON", False),
        ("ANALYZE", True),
    ],
)
def test_only_maintenance_ends_the_copies(client: Connection, sql: str, needs_server: bool) -> None:
    migrate(client)
    client.execute(sql)
    client.execute("ALTER TABLE step ADD COLUMN late")
    assert bool(measure(lambda: client.execute("PRAGMA table_info(step)")).entries) == needs_server
    client.commit()


def test_list_is_in_the_order_of_creation(client: Connection, other: Connection) -> None:
    query = """
        SELECT name FROM sqlite_master
        WHERE tbl_name NOT GLOB '_pyrqlite*' AND tbl_name <> 'step' ORDER BY type
    """
    migrate(client)
    client.execute("CREATE TABLE zebra (name)")
    client.execute("CREATE INDEX by_b ON t (b)")
    client.execute("CREATE TABLE ant (name UNIQUE)")

    found = client.execute(query).fetchall()
    client.commit()
    assert found == other.execute(query).fetchall()


@pytest.mark.parametrize(
    "query",
    [
        "PRAGMA table_info(step)",
        "SELECT count(*) FROM sqlite_master WHERE name = 'late'",
        "SELECT 1",
    ],
)
@pytest.mark.parametrize("is_before", [False, True])
def test_unrelated_ddl_is_no_conflict(
    client: Connection, other: Connection, query: str, is_before: bool
) -> None:
    client.execute("ALTER TABLE task RENAME TO step")
    for number in range(12):
        client.execute("PRAGMA table_info(step)")
        client.execute(f"ALTER TABLE step ADD COLUMN c{number}")

    if is_before:
        other.execute("CREATE TABLE unrelated (name)")
    client.execute(query)
    if not is_before:
        other.execute("CREATE TABLE unrelated (name)")
    client.commit()


def test_errors_and_other_parameters_come_from_the_server(client: Connection) -> None:
    migrate(client)
    with pytest.raises(pyrqlite.ProgrammingError, match="no such column"):
        client.execute("SELECT missing FROM sqlite_master")

    query = "SELECT ?, ? FROM sqlite_master WHERE name = 'run'"
    assert client.execute(query, [b"\x00", math.inf]).fetchall() == [(b"\x00", math.inf)]
    client.commit()


def test_unordered_list_has_the_same_rows(client: Connection, other: Connection) -> None:
    query = "SELECT type, name, tbl_name, sql FROM sqlite_master WHERE name NOT LIKE '_pyrqlite%'"
    migrate(client)
    found = client.execute(query).fetchall()
    client.commit()
    assert sorted(found) == sorted(other.execute(query).fetchall())


def test_list_of_all_tables_is_copied_once_after_each_change(client: Connection) -> None:
    def list_views() -> None:
        client.execute("SELECT name FROM sqlite_master WHERE type = 'view'")

    migrate(client)
    list_views()
    among_few = calls_of(list_views)

    for number in range(100):
        client.execute(f"CREATE TABLE more{number} (name UNIQUE)")
    list_views()
    assert calls_of(list_views) < among_few + 100
    client.rollback()


@pytest.mark.parametrize(
    "query",
    [
        "SELECT n FROM (SELECT name AS n, type AS name FROM sqlite_master) WHERE name = 'view'",
        "SELECT n FROM (SELECT * FROM (SELECT name n, type name FROM sqlite_master)) WHERE name = 'view'",
        "SELECT name FROM sqlite_master WHERE name = 'run  ' COLLATE RTRIM",
        "SELECT count(*) > 0 FROM sqlite_master WHERE type = 'table' AND name GLOB '_pyrqlite*'",
        "WITH s (name, n) AS (SELECT type, name FROM sqlite_master) SELECT n FROM s WHERE name = 'view'",
        "SELECT a.name FROM sqlite_master AS a, (SELECT 'x' AS name) AS b WHERE b.name = 'x' AND type = 'view'",
        "SELECT name FROM (SELECT * FROM sqlite_master ORDER BY name LIMIT 1) WHERE name = 'run'",
        "SELECT name FROM (SELECT * FROM sqlite_master GROUP BY type HAVING count(*) = 1) WHERE name = 'run'",
        "SELECT (SELECT count(*) FROM sqlite_master WHERE type = 'view') FROM sqlite_master WHERE name = 'run'",
        """SELECT name FROM (SELECT * FROM sqlite_master WHERE 'view' IN (SELECT type FROM sqlite_master))
           WHERE name = 'run'""",
    ],
)
@pytest.mark.parametrize("is_late", [False, True], ids=["in a migration", "after ten dry runs"])
def test_query_that_only_seems_to_ask_about_one_name(
    client: Connection, other: Connection, query: str, is_late: bool
) -> None:
    if is_late:
        migrate(client)
    else:
        with client.migration():
            client.execute("CREATE TABLE added (name)")

    found = client.execute(query).fetchall()
    client.commit()
    assert found == other.execute(query).fetchall()


@pytest.mark.parametrize(
    "query", ["PRAGMA index_list(t)", "SELECT name FROM sqlite_master WHERE name = 'late'"]
)
def test_commit_validates_reflection_results(
    client: Connection, other: Connection, query: str
) -> None:
    migrate(client)
    assert client.execute(query).fetchall() == []
    other.execute("CREATE INDEX late ON t (a)")
    with pytest.raises(pyrqlite.SerializationError):
        client.commit()


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("query", "rival"),
    [
        ("PRAGMA index_list(t)", "CREATE INDEX late ON t (a)"),
        ("PRAGMA index_info(by_name)", "ALTER TABLE run RENAME name TO title"),
        ("SELECT sql FROM sqlite_master WHERE name = 'late'", "CREATE INDEX late ON t (a)"),
        ("SELECT name FROM sqlite_master ORDER BY name", "CREATE TABLE late (a)"),
    ],
    ids=["table", "table of an index", "free name", "all tables"],
)
def test_each_query_of_a_migration_is_asserted(
    client: Connection, other: Connection, query: str, rival: str
) -> None:
    with client.migration():
        client.execute("CREATE TABLE fresh (a)")
        assert measure(lambda: client.execute(query)).entries == 0

    other.execute(rival)
    with pytest.raises(pyrqlite.SerializationError):
        client.commit()


def test_table_that_is_known_to_have_changed_is_not_described(
    client: Connection, other: Connection
) -> None:
    with client.migration():
        client.execute("CREATE TABLE fresh (a)")

    other.execute("ALTER TABLE run ADD COLUMN late")
    client.execute("SELECT * FROM t").fetchall()

    with client.migration():
        assert migration_hooks.describe_tables(client, "SELECT ?", ["run"]) is None
    with pytest.raises(pyrqlite.SerializationError), client.migration():
        client.execute("PRAGMA table_info(run)")


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("is_migration", "query"),
    [(True, "SELECT name FROM sqlite_master"), (False, "PRAGMA table_info(run)")],
    ids=["unordered list", "no migration"],
)
def test_early_query_goes_to_the_server(client: Connection, is_migration: bool, query: str) -> None:
    with client.migration() if is_migration else nullcontext():
        client.execute("CREATE TABLE fresh (a)")
        assert measure(lambda: client.execute(query)).entries > 0


def test_schema_query_can_be_streamed(client: Connection) -> None:
    with client.migration():
        client.execute("CREATE TABLE fresh (a, b)")
        rows = client.cursor().stream("SELECT name FROM pragma_table_info('fresh')")
        assert list(rows) == [("a",), ("b",)]


def test_table_that_the_client_cannot_copy() -> None:
    embedded = {"extensions_path": apsw.sqlite_extra.path("spellfix")}
    with closing(pyrqlite.connect(":memory:", embedded=embedded)) as connection:
        connection.executescript("CREATE VIRTUAL TABLE words USING spellfix1")

        with connection.migration():
            connection.execute("CREATE TABLE fresh (a)")
            columns = connection.execute("SELECT name FROM pragma_table_info('words')").fetchall()
        connection.commit()

    assert columns[0] == ("word",)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("name", "expected"),
    [("run", [(2,)]), ("log", None), ("missing", None), ("sqlite_sequence", None)],
)
def test_only_ordinary_tables_are_described(
    client: Connection, name: str, expected: object
) -> None:
    query = "SELECT count(*) FROM json_each(?), pragma_table_info(value)"

    with client.migration():
        client.execute("CREATE TABLE fresh (a)")
        assert migration_hooks.describe_tables(client, query, [name]) == expected


@pytest.mark.usefixtures("each_age")
def test_concurrent_inserts_do_not_conflict(client: Connection, other: Connection) -> None:
    migrate(client)
    other.execute("INSERT INTO t (b) VALUES (?)", ["x" * 20_000])
    client.commit()


def test_read_committed_sees_concurrent_ddl(connect: Connect, other: Connection) -> None:
    one = connect(isolation_level="READ COMMITTED")
    migrate(one)
    other.execute("CREATE INDEX late ON t (a)")
    assert len(one.execute("PRAGMA index_list(t)").fetchall()) == 1


@pytest.mark.parametrize("change", ["RENAME COLUMN n TO number", "DROP COLUMN state"])
@pytest.mark.parametrize(
    "definition",
    [
        'CREATE TABLE legacy (kind CHECK (kind <> "old"))',
        'CREATE TABLE legacy (kind, is_old AS (kind = "old"))',
        'CREATE TABLE legacy (kind); CREATE INDEX by_kind ON legacy (kind) WHERE kind <> "old"',
        'CREATE TABLE legacy (kind); CREATE INDEX by_kind ON legacy (kind = "old")',
    ],
)
def test_column_change_requotes_the_strings_of_other_tables(
    client: Connection, other: Connection, definition: str, change: str
) -> None:
    query = "SELECT sql FROM sqlite_master WHERE tbl_name = 'legacy' ORDER BY name"
    other.executescript(definition)
    migrate(client)
    client.execute("DROP INDEX by_state")
    client.execute(f"ALTER TABLE step {change}")

    found = client.execute(query).fetchall()
    client.commit()
    assert found == other.execute(query).fetchall()
    assert "'old'" in str(found)
