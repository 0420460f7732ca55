"""Loading the schema from SQLite's catalog."""

import itertools
import json
import sqlite3
from dataclasses import replace

import apsw
import pytest

from pyrqlite._sql.schema import ForeignKey, Schema, Table, Trigger, View
from pyrqlite._sql.schema_queries import SCHEMA_QUERIES, schema_from_rows
from pyrqlite._sql.statement import parse, parse_once
from pyrqlite._sql.volatile_functions import Volatility, stored_times, uses_node_zone
from tests.support.sqlite_oracle import schema_from, schema_of

DEFINITIONS = """
CREATE TABLE plain(id INTEGER PRIMARY KEY, name TEXT NOT NULL DEFAULT 'it''s', "odd ""name"" x" VARCHAR(10));
CREATE TABLE descending(id INTEGER PRIMARY KEY DESC, x);
CREATE TABLE constraint_descending(id INTEGER, x, PRIMARY KEY (id DESC));
CREATE TABLE int_key(id INT PRIMARY KEY, x);
CREATE TABLE pair(a INTEGER, b TEXT COLLATE NOCASE, PRIMARY KEY (b, a)) WITHOUT ROWID;
CREATE TABLE strict_one(id INT PRIMARY KEY, x ANY) STRICT;
CREATE TABLE counted(id INTEGER PRIMARY KEY AUTOINCREMENT, rowid TEXT);
CREATE TABLE generated(a, b AS (a + 1), c AS (a + 2) STORED, d);
CREATE TABLE "Tábla"(x UNIQUE);
CREATE TABLE keys(
    a NOT NULL UNIQUE, b UNIQUE, c TEXT COLLATE NOCASE NOT NULL UNIQUE, d NOT NULL, e NOT NULL,
    UNIQUE (d, e)
);
CREATE UNIQUE INDEX keys_partial ON keys(d) WHERE d > 1;
CREATE UNIQUE INDEX keys_expression ON keys(lower(e));
CREATE UNIQUE INDEX keys_other_collation ON keys(e COLLATE NOCASE);
CREATE INDEX keys_plain ON keys(a DESC, b);
CREATE TABLE defaults(
    a DEFAULT CURRENT_TIMESTAMP, b DEFAULT (datetime('now', 'localtime')), c DEFAULT (random()),
    d DEFAULT 'CURRENT_TIMESTAMP', e DEFAULT (date('2020-01-01')), f DEFAULT now, g DEFAULT "now",
    h DEFAULT (strftime('%s') -- seconds
    ), i DEFAULT -5, j DEFAULT (hex(randomblob(4))), k DEFAULT (last_insert_rowid()), l DEFAULT NULL
);
CREATE VIEW seen AS SELECT a, b FROM keys;
CREATE VIEW clocked AS SELECT CURRENT_TIMESTAMP AS now;
CREATE TRIGGER stamp AFTER UPDATE OF name ON plain BEGIN
    UPDATE plain SET name = datetime('now') WHERE id = new.id;
END;
CREATE TRIGGER through INSTEAD OF INSERT ON seen BEGIN INSERT INTO keys(a, b) VALUES (new.a, new.b); END;
CREATE VIRTUAL TABLE texts USING fts5(body);
"""


@pytest.fixture(scope="module")
def schema() -> Schema:
    return schema_from(DEFINITIONS)


def _table(schema: Schema, name: str) -> Table:
    table = schema.table(name)
    assert table is not None
    return table


def _rowid_column(table: Table) -> str | None:
    return table.rowid_column.name if table.rowid_column is not None else None


def test_lookup_ignores_ascii_case(schema: Schema) -> None:
    assert _table(schema, "PLAIN").name == "plain"
    assert schema.table("tábla") is not None
    assert schema.table("TÁBLA") is None  # SQLite folds only ASCII case
    assert schema.view("SEEN") is not None
    assert schema.table("seen") is None
    assert schema.table("nothing") is None


def test_columns_are_as_defined(schema: Schema) -> None:
    plain = _table(schema, "plain")
    assert [(c.name, c.declared_type, c.not_null, c.default_sql) for c in plain.columns] == [
        ("id", "INTEGER", False, None),
        ("name", "TEXT", True, "'it''s'"),
        ('odd "name" x', "VARCHAR(10)", False, None),
    ]
    generated = _table(schema, "generated")
    assert [c.generated for c in generated.columns] == [False, True, True, False]
    assert [c.name for c in generated.insertable] == ["a", "d"]


@pytest.mark.parametrize(
    ("table", "column"),
    [
        ("plain", "id"),
        ("descending", None),
        ("constraint_descending", "id"),
        ("int_key", None),
        ("pair", None),
        ("counted", "id"),
        ("generated", None),
    ],
)
def test_rowid_alias(schema: Schema, table: str, column: str | None) -> None:
    assert _rowid_column(_table(schema, table)) == column


def test_rowid_names_mean_the_rowid_unless_a_column_has_them(schema: Schema) -> None:
    assert _table(schema, "plain").is_rowid("RowId")
    assert _table(schema, "plain").is_rowid("oid")
    assert not _table(schema, "counted").is_rowid("rowid")
    assert _table(schema, "counted").is_rowid("_rowid_")
    assert not _table(schema, "pair").is_rowid("rowid")


def test_kinds_and_options(schema: Schema) -> None:
    assert _table(schema, "pair").without_rowid
    assert _table(schema, "strict_one").strict
    assert _table(schema, "counted").autoincrement
    assert not _table(schema, "plain").autoincrement
    assert _table(schema, "texts").kind == "virtual"
    assert _table(schema, "texts_data").kind == "shadow"
    assert [c.name for c in _table(schema, "pair").primary_key] == ["b", "a"]


def test_collations_come_from_the_definition(schema: Schema) -> None:
    pair = _table(schema, "pair")
    assert [pair.collation(c) for c in pair.columns] == ["BINARY", "NOCASE"]


def test_keys_have_no_nulls_no_conditions_and_the_columns_collations(schema: Schema) -> None:
    def keys(name: str) -> set[tuple[str, ...]]:
        return {tuple(c.name for c in key) for key in _table(schema, name).keys}

    assert keys("keys") == {("a",), ("c",), ("d", "e")}
    assert keys("plain") == {("id",)}
    assert keys("pair") == {("b", "a")}
    assert keys("int_key") == set()
    assert keys("strict_one") == {("id",)}


def test_default_volatility(schema: Schema) -> None:
    sources = {c.name: c.default_source for c in _table(schema, "defaults").columns}
    assert sources == {
        "a": Volatility.CLOCK,
        "b": Volatility.CLOCK | Volatility.ZONE,
        "c": Volatility.RANDOM,
        "h": Volatility.CLOCK,
        "j": Volatility.RANDOM,
        "k": Volatility.STATE,
        **dict.fromkeys("defgil", Volatility.NONE),
    }


def test_triggers_and_views(schema: Schema) -> None:
    [stamp] = _table(schema, "plain").triggers
    assert (stamp.fires_on("UPDATE"), stamp.sources) == (True, Volatility.CLOCK)
    assert stamp.writes == {"plain"}
    [through] = schema.triggers_on("Seen")
    assert through.fires_on("INSERT")
    assert through.writes == {"keys"}
    clocked = schema.view("clocked")
    assert clocked is not None
    assert clocked.sources == Volatility.CLOCK


def test_unchanged_schema_is_reused() -> None:
    connection = apsw.Connection(":memory:")
    connection.execute(DEFINITIONS)
    first = schema_of(connection)
    schema_texts = [connection.execute(query).get for query in SCHEMA_QUERIES]
    assert schema_from_rows(schema_texts, first) is first
    connection.execute("CREATE TABLE more(a)")
    schema_texts = [connection.execute(query).get for query in SCHEMA_QUERIES]
    changed = schema_from_rows(schema_texts, first)
    assert changed is not first
    assert changed.version != first.version


def test_broken_views_and_unknown_modules_do_not_hide_the_rest() -> None:
    connection = apsw.Connection(":memory:")
    connection.execute(
        "CREATE TABLE a(x); CREATE TABLE b(x); CREATE VIEW broken AS SELECT x FROM b; DROP TABLE b;"
        "PRAGMA writable_schema = 1;"
        "INSERT INTO sqlite_schema VALUES ('table', 'v', 'v', 0, 'CREATE VIRTUAL TABLE v USING absent()');"
        "PRAGMA writable_schema = RESET"
    )
    schema = schema_of(connection)
    assert [c.name for c in _table(schema, "a").columns] == ["x"]
    assert _table(schema, "v").kind == "virtual"


def test_the_standard_librarys_sqlite_gives_the_same_schema() -> None:
    if sqlite3.sqlite_version_info < (3, 37):
        pytest.skip("SQLite before 3.37 has no pragma_table_list")
    old, new = sqlite3.connect(":memory:"), apsw.Connection(":memory:")
    old.executescript(DEFINITIONS)
    new.execute(DEFINITIONS)
    schema_texts = [old.execute(query).fetchone()[0] for query in SCHEMA_QUERIES]
    of_old, of_new = schema_from_rows(schema_texts), schema_of(new)
    old.close()

    def summary(schema: Schema) -> object:
        return {
            name: (t.kind, t.sql, t.columns, sorted(t.indexes, key=lambda index: index.name))
            for name, t in schema.tables.items()
        }

    assert summary(of_old) == summary(of_new)


def steps_to_read(tables: int) -> int:
    """Return the VM steps, in hundreds, needed to load a schema with the given number of tables."""
    connection = apsw.Connection(":memory:")
    for number in range(tables):
        connection.execute(
            f"CREATE TABLE t{number}(id INTEGER PRIMARY KEY, a DEFAULT CURRENT_TIMESTAMP, b, c UNIQUE, d, e, f);"
            f"CREATE INDEX i{number} ON t{number}(b, c)"
        )
    steps = itertools.count()
    connection.set_progress_handler(lambda: next(steps) < 0, 100)
    assert len(schema_of(connection).tables) >= tables
    return next(steps)


def test_the_work_grows_linearly_with_the_tables() -> None:
    assert steps_to_read(500) < 12 * steps_to_read(50)


# Parsing DDL.


def test_reading_a_create_table() -> None:
    connection = apsw.Connection(":memory:")
    connection.execute(
        """CREATE TABLE "t x" (
            id INTEGER PRIMARY KEY AUTOINCREMENT,
            a TEXT COLLATE rtrim DEFAULT ('x' COLLATE nocase) CHECK (a <> ','),
            "b" NOT NULL ON CONFLICT REPLACE DEFAULT CURRENT_TIME REFERENCES p(x) ON DELETE CASCADE,
            c INTEGER REFERENCES q ON UPDATE SET NULL ON DELETE NO ACTION COLLATE "nocase",
            CONSTRAINT k CHECK (b > 1 AND (c < 2)) CHECK (1),
            FOREIGN KEY (a, b) REFERENCES "R" (x, y) ON DELETE SET DEFAULT ON UPDATE RESTRICT DEFERRABLE,
            FOREIGN KEY (c) REFERENCES s DEFERRABLE INITIALLY DEFERRED,
            FOREIGN KEY (c) REFERENCES s NOT DEFERRABLE INITIALLY DEFERRED
        )"""
    )
    table = _table(schema_of(connection), "t x")
    assert list(map(table.collation, table.columns)) == ["BINARY", "RTRIM", "BINARY", "NOCASE"]
    assert [table.sql[check.start : check.stop] for check in table.checks] == [
        "CHECK (a <> ',')",
        "CHECK (b > 1 AND (c < 2))",
        "CHECK (1)",
    ]
    unknown = replace(table, sql=f"{table.sql} OF TOMORROW")
    assert set(map(unknown.collation, unknown.columns)) == {""}
    for checked_table in (table, unknown):
        assert checked_table.checks
        assert checked_table.resolves_conflicts
        assert checked_table.autoincrement
        assert [key.parent for key in checked_table.foreign_keys] == list("pqrss")
    assert table.foreign_keys == [
        ForeignKey(("b",), "p", False, ("x",), "CASCADE", "NO ACTION"),
        ForeignKey(("c",), "q", False, (), "NO ACTION", "SET NULL"),
        ForeignKey(("a", "b"), "r", False, ("x", "y"), "SET DEFAULT", "RESTRICT"),
        ForeignKey(("c",), "s", True, (), "NO ACTION", "NO ACTION"),
        ForeignKey(("c",), "s", False, (), "NO ACTION", "NO ACTION"),
    ]


@pytest.mark.parametrize(
    ("sql", "event", "writes", "ignores"),
    [
        ("t INSERT ON a BEGIN SELECT 1; END", "INSERT", set(), False),
        ("t AFTER DELETE ON a BEGIN DELETE FROM B; END", "DELETE", {"b"}, False),
        (
            "t BEFORE UPDATE OF x, y ON a WHEN new.x IS NOT DISTINCT FROM 1 BEGIN "
            "SELECT RAISE(IGNORE) WHERE new.x; UPDATE OR IGNORE c SET x = 1; END",
            "UPDATE",
            {"c"},
            True,
        ),
        (
            'main.t INSTEAD OF INSERT ON v FOR EACH ROW BEGIN INSERT OR REPLACE INTO "d" SELECT x FROM e; '
            "REPLACE INTO f VALUES (1) ON CONFLICT DO UPDATE SET x = 1; UPDATE g SET x = 1; END",
            "INSERT",
            {"d", "f", "g"},
            False,
        ),
    ],
)
def test_reading_a_create_trigger(sql: str, event: str, writes: set[str], ignores: bool) -> None:
    trigger = Trigger("t", "a", f"CREATE TRIGGER {sql}")
    events = list(filter(trigger.fires_on, ("INSERT", "UPDATE", "DELETE")))
    assert (events, set(trigger.writes), trigger.ignores) == ([event], writes, ignores)
    unknown = replace(trigger, sql=f"{trigger.sql} OF TOMORROW")
    assert unknown.fires_on(event)
    assert unknown.ignores
    assert unknown.writes >= writes


def test_schema_queries_return_json() -> None:
    connection = apsw.Connection(":memory:")
    connection.execute("CREATE TABLE a(x DEFAULT '\u00e9\"\\\n')")
    for query in SCHEMA_QUERIES:
        [[text]] = connection.execute(query)
        assert isinstance(text, str)
        json.loads(text)
    default = _table(schema_of(connection), "a").columns[0].default_sql
    assert default == "'\u00e9\"\\\n'"


@pytest.mark.parametrize(
    ("query", "is_intact"),
    [
        ("SELECT 1 /* closed */", True),
        ("SELECT 1 /* open", False),
        ("SELECT 'caf\ufffd'", False),
        ("SELECT 1 OF TOMORROW", False),
    ],
)
def test_view_is_created_again_only_from_intact_text(query: str, is_intact: bool) -> None:
    assert View("v", f"CREATE VIEW v AS {query}").is_intact is is_intact


@pytest.mark.parametrize(
    ("call", "uses_zone"),
    [
        ("datetime(at, '+1 day')", False),
        ("datetime('now', 'localtime')", False),
        ("datetime(coalesce('now', at), 'utc')", False),
        ("datetime(min('now', at), 'utc')", True),
        ("datetime(at, 'localtime')", True),
        ("datetime(at, modifier)", True),
    ],
)
def test_view_that_needs_the_time_zone_of_a_node(call: str, uses_zone: bool) -> None:
    view = View("v", f"CREATE VIEW v AS SELECT {call} FROM event")
    assert uses_node_zone(view.definition) is uses_zone


def test_only_statements_that_recur_are_cached_with_the_schema() -> None:
    schema = Schema()
    planned = []

    def plan(statement, _):
        planned.append(statement.text)

    for statement in [parse("SELECT 1"), parse_once("SELECT 2")] * 2:
        schema.keep_for(plan, statement)

    assert planned == ["SELECT 1", "SELECT 2", "SELECT 2"]


@pytest.mark.parametrize(
    ("call", "count"),
    [
        ("date(at)", 1),
        ("date(at, 'unixepoch')", 0),
        ("date('2020-01-01')", 0),
        ("date(coalesce(at, 'now'))", 0),
    ],
)
def test_calls_that_read_the_clock_only_for_a_stored_now(call: str, count: int) -> None:
    assert len(stored_times(parse(f"SELECT {call} FROM event").tree)) == count


def test_default_that_looks_like_a_marked_insertion_is_kept() -> None:
    sql = "CREATE TABLE note (a DEFAULT (1/*pyrqlite*/ + length('_pyrqlite_')/*pyrqlite*/))"
    database = apsw.Connection(":memory:")
    database.execute(sql)
    assert (
        schema_from_rows([database.execute(q).get for q in SCHEMA_QUERIES]).table("note").sql == sql
    )


def test_schema_follows_the_foreign_key_flag_of_a_restarted_node() -> None:
    database = apsw.Connection(":memory:")
    schema = None
    for flag in (False, True):
        database.pragma("foreign_keys", flag)
        schema = schema_from_rows([database.execute(sql).get for sql in SCHEMA_QUERIES], schema)
        assert schema.has_fk_flag is flag
