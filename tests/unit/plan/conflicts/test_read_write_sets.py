"""Check predicted read sets and write sets against SQLite's actual behaviour."""

import zlib
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyrqlite._plan.conflicts import conflict_ranges, predicate_ranges, read_write_sets
from pyrqlite._plan.conflicts.conflict_ranges import (
    READS_ALL,
    SCHEMA,
    WRITES_ALL,
    bucket,
)
from pyrqlite._plan.conflicts.predicate_ranges import MAX_KEYS
from pyrqlite._plan.conflicts.read_write_sets import DDL, UNKNOWN, ReadWriteSets
from pyrqlite._plan.plan import plan
from pyrqlite._sql.statement import parse
from pyrqlite.types import Value
from tests.support.generators.statements import RandomSql
from tests.support.properties import examples
from tests.support.sqlite_oracle import Database, Sql
from tests.unit.plan.conflicts.checks import check, read_names

SHOP = Database(
    "CREATE TABLE orders(id INTEGER PRIMARY KEY, customer INT REFERENCES customers, note TEXT DEFAULT 'n')",
    "CREATE TABLE customers(id INTEGER PRIMARY KEY, email TEXT UNIQUE, name)",
    "CREATE VIEW all_orders AS SELECT * FROM orders",
    "CREATE TABLE pairs(a INT, b INT, PRIMARY KEY (a, b))",
    "CREATE TABLE files(id UUID PRIMARY KEY, size INT)",
).schema
AT_X = f"customers.email:{bucket('x')}"


@pytest.mark.parametrize(
    ("sql", "values", "reads", "writes"),
    [
        ("SELECT * FROM orders", (), {"orders*"}, set()),
        ("SELECT * FROM all_orders WHERE id = 3", (), {"orders*"}, set()),
        ("SELECT * FROM orders WHERE id = ?", (3,), {"orders!", "orders:3"}, set()),
        ("SELECT * FROM orders o WHERE note > '' AND ? = o.id", (1027,), {"orders!", "orders:3"}, set()),
        ("SELECT * FROM orders WHERE id IN (3, ?) LIMIT 1", (4,), {"orders!", "orders:3", "orders:4"}, set()),
        ("SELECT * FROM orders WHERE id = 3 OR note = ''", (), {"orders*"}, set()),
        ("SELECT * FROM orders WHERE customer = 7", (),
         {"orders!", "orders.customer!", "orders.customer:7"}, set()),
        ("SELECT * FROM customers WHERE email = 'X '", (), {"customers!", "customers.email!", AT_X}, set()),
        ("INSERT INTO customers VALUES (1, 'x', 2)", (), set(), {"customers*", "customers:1", AT_X}),
        ("INSERT INTO customers VALUES (1, NULL, 2)", (), set(), {"customers*", "customers:1"}),
        ("INSERT INTO orders(note) VALUES ('a')", (), {"orders*"}, {"orders*"}),
        ("INSERT OR IGNORE INTO orders(id) VALUES (1)", (), {"orders*"}, {"orders*", "orders!"}),
        ("UPDATE customers SET name = name + 1 WHERE id = 5", (), {"customers!", "customers:5"},
         {"customers*", "customers:5"}),
        ("UPDATE customers SET email = ? WHERE id = 5", ("x",), {"customers!", "customers:5"},
         {"customers*", "customers:5", "customers-any", AT_X}),
        ("UPDATE customers SET email = name WHERE id = 5", (), {"customers!", "customers:5"},
         {"customers*", "customers:5", "customers-any", "customers.email!"}),
        ("UPDATE customers SET id = 6 WHERE id = 5", (), {"customers*"},
         {"customers*", "customers!", "customers-!"}),
        ("DELETE FROM orders WHERE id = 5 RETURNING *", (), {"orders!", "orders:5"},
         {"orders*", "orders:5", "orders-5", "orders-any"}),
        ("SELECT * FROM pairs WHERE a = 1", (), {"pairs!", "pairs.a!", "pairs.a:1"}, set()),
        ("SELECT * FROM pairs WHERE b IN (2, 3) AND a = 1", (), {"pairs!", "pairs:635", "pairs:636"}, set()),
        ("SELECT * FROM pairs WHERE b = 2", (), {"pairs*"}, set()),
        ("SELECT * FROM files WHERE id = ?", ("12e4-56",), {"files!", f"files:{bucket('12e4-56')}"}, set()),
        ("SELECT * FROM files WHERE id = ?", (b"a",), {"files!", f"files:{bucket(b'a')}"}, set()),
        ("SELECT * FROM files WHERE id = ?", ("12e4",), {"files*"}, set()),
        ("INSERT INTO pairs VALUES (1, 2)", (), set(), {"pairs*", "pairs:635", "pairs.a:1"}),
        ("DELETE FROM orders WHERE customer = 5", (), {"orders*"}, {"orders*", "orders!", "orders-!"}),
        ("CREATE TABLE t(a)", (), {SCHEMA}, {WRITES_ALL, SCHEMA}),
        ("CREATE TABLE t AS SELECT 1", (), {READS_ALL}, {WRITES_ALL, SCHEMA}),
        ("SELECT * FROM nowhere", (), {READS_ALL}, {WRITES_ALL}),
    ],
)  # fmt: skip
def test_read_and_write_sets(
    sql: str, values: tuple[Value, ...], reads: set[str], writes: set[str]
) -> None:
    found = plan(parse(sql), SHOP).rw_sets_for([values])
    assert found.read_set == reads
    assert found.write_set == writes


def test_without_a_schema_nothing_is_known() -> None:
    assert plan(parse("SELECT 1"), None).rw_sets_for([()]) is UNKNOWN
    assert plan(parse("DROP TABLE t"), None).rw_sets_for([()]) is DDL


def test_column_lookup_depends_on_matching_row_keys() -> None:
    found = plan(parse("SELECT * FROM orders WHERE customer = ?"), SHOP).rw_sets_for([(7,)])
    keys = 'SELECT "orders"."id" FROM "orders" "orders" WHERE "orders"."customer" IN (?) LIMIT 101'
    assert found.keys == [keys, 7]
    assert found.with_keys([[1], [1026]]) == {
        "orders!",
        "orders.customer!",
        "orders.customer:7",
        "orders:1",
        "orders:2",
    }
    assert found.with_keys([[key] for key in range(MAX_KEYS + 1)]) == {"orders*"}
    assert found.with_keys([[1], [2.5]]) == {"orders*"}


@pytest.mark.parametrize(
    ("source", "reads"),
    [
        ('"c" INNER JOIN "p" ON ("c"."p" = "p"."id") WHERE "c"."id" = 5 LIMIT 21', "c! p! c:5 p:1"),
        ("p LEFT OUTER JOIN c AS c_1 ON p.id = c_1.p WHERE p.id = 1", "c! p! p:1 c.p! c.p:1 c:5 c:6"),
        ("c JOIN p ON p.id = c.p JOIN c T3 ON T3.p = p.id WHERE c.id = 5", "c! p! p:1 c.p! c.p:1 c:5 c:6"),
        ("c JOIN p ON p.id = c.p WHERE c.p = 9", "c! p! c.p! c.p:9 c:7 p:9"),
        ("c LEFT JOIN p ON p.id = c.p WHERE c.id = 8", "c! p! c:8"),
        ("c, p WHERE p.id = c.p AND c.id = 5", "c! p! c:5 p:1"),
        ("c LEFT JOIN p ON p.id = c.p AND c.id = 5", "c* p*"),
        ("c JOIN p ON p.id = c.p WHERE p.id = 1", "c* p*"),
        ("c JOIN p ON p.id = c.p WHERE oid = 5", "c* p*"),
        ("c JOIN p ON p.oid = c.p WHERE c.id = 5", "c* p*"),
        ("c RIGHT JOIN p ON p.id = c.p WHERE c.id = 5", "c* p*"),
    ],
)  # fmt: skip
def test_joins(source: str, reads: str) -> None:
    database = Database(
        "CREATE TABLE p(id INTEGER PRIMARY KEY, oid INT)",
        "CREATE TABLE c(id INTEGER PRIMARY KEY, p BIGINT REFERENCES p)",
        "INSERT INTO p VALUES (1, 1)",
        "INSERT INTO c VALUES (5, 1), (6, 1), (7, 9), (8, NULL)",
    )
    assert read_names(database, Sql(f"SELECT * FROM {source}")) == set(reads.split())


def test_errors_depend_on_whole_tables() -> None:
    assert plan(parse("DELETE FROM orders WHERE id = 5"), SHOP).rw_sets_for([()]).wide == {
        "orders*"
    }
    assert UNKNOWN.wide == {READS_ALL}


def test_executemany_combines_the_ranges_of_all_rows() -> None:
    statement = parse("INSERT INTO orders VALUES (?, ?, ?)")
    found = plan(statement, SHOP).rw_sets_for([(1, 7, "a"), (2, None, "b")])
    assert found.read_set == frozenset()
    assert found.write_set == {"orders*", "orders:1", "orders:2", "orders.customer:7"}
    found = plan(statement, SHOP).rw_sets_for([(None, 7, "a")] * 2)
    assert found.write_set == {"orders*", "orders!", "orders.customer:7"}
    found = plan(statement, SHOP).rw_sets_for([(1, 7, "a")] * (MAX_KEYS + 1))
    assert found.write_set == {"orders*", "orders!"}
    found = plan(parse("DELETE FROM orders WHERE id = ?"), SHOP).rw_sets_for([(1,), (2,)])
    assert found.read_set == {"orders!", "orders:1", "orders:2"}


# Randomized comparison with SQLite


def check_random(seed: int) -> bool:
    """Check random reads and writes on a random database."""
    made = RandomSql(seed)
    check(made.database, [made.read() for _ in range(16)], [made.write() for _ in range(12)])
    return True


@examples(60)
@given(st.integers(0, 1 << 32))
def test_sets_overlap_if_a_write_changes_a_read(seed: int) -> None:
    check_random(seed)


def _exact_bucket(value: Value) -> int | None:
    return value & 1023 if isinstance(value, int) else zlib.crc32(str(value).encode()) & 1023


# Mutation tests: each rule is necessary.
MUTATIONS: dict[str, tuple[object, str, object]] = {
    "the keys after a column's value": (
        ReadWriteSets,
        "with_keys",
        lambda found, keys: found.read_set,
    ),
    "the new values of columns": (read_write_sets, "_add_entered_ranges", lambda *_: None),
    "that collations take texts for equal": (conflict_ranges, "bucket", _exact_bucket),
}


@pytest.mark.parametrize("left_out", MUTATIONS)
def test_mutations_are_detected(left_out: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*MUTATIONS[left_out])
    with pytest.raises(AssertionError, match="Sql"):
        all(map(check_random, range(1000)))


def check_joins(seed: int) -> bool:
    """Check random joins and writes on a random database."""
    made = RandomSql(seed)
    joins = [made.read("<join>") for _ in range(16)]
    check(made.database, joins, [made.write() for _ in range(24)])
    return True


@examples(30)
@given(st.integers(0, 1 << 32))
def test_sets_overlap_if_a_write_changes_a_join(seed: int) -> None:
    check_joins(seed)


def _changed_join(change: Callable[[str, list[Any]], object]) -> tuple[str, object]:
    join = predicate_ranges._join
    return "_join", lambda *given: (found := join(*given)) and change(*found)


JOIN_MUTATIONS = {
    "the joined values": _changed_join(lambda text, cells: (text, cells[-1:])),
    "the keys of joined rows": _changed_join(lambda text, cells: (text, cells[:1])),
    "values without a partner": _changed_join(
        lambda text, cells: (text.replace("LEFT", ""), cells)
    ),
    "the collation": _changed_join(lambda text, cells: (f"{text} COLLATE BINARY", cells)),
    "the affinity": ("_shares_buckets", lambda *_: True),
}


@pytest.mark.slow
@pytest.mark.parametrize("left_out", JOIN_MUTATIONS)
def test_join_mutations_are_detected(left_out: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(predicate_ranges, *JOIN_MUTATIONS[left_out])
    with pytest.raises(AssertionError, match="JOIN"):
        all(map(check_joins, range(1000)))


ROWS = ("CREATE TABLE t(id INTEGER PRIMARY KEY, x INT)", "INSERT INTO t VALUES (1, 3), (2, 5)")
NOTES = ("CREATE TABLE n(id INTEGER PRIMARY KEY, x)", "INSERT INTO n VALUES (1, 'word')")


@pytest.mark.parametrize(
    ("definitions", "read", "write"),
    [
        (ROWS, "SELECT * FROM t WHERE id = 7", "UPDATE t SET rowid = 7 WHERE id = 2"),
        (ROWS, "SELECT * FROM t WHERE id = 7", "INSERT INTO t(rowid, x) VALUES (7, 1), (8, 1)"),
        ([*ROWS, "CREATE INDEX i ON t(x)"],
         "SELECT * FROM t WHERE x = 7", "INSERT INTO t(id, x, x) VALUES (8, 7, 1)"),
        (ROWS, "SELECT * FROM t WHERE id = 7", "UPDATE t SET (id, x) = (7, 5) WHERE id = 2"),
        (["CREATE TABLE t(id INTEGER PRIMARY KEY DEFAULT 7, x)"],
         "SELECT * FROM t WHERE id = 2", "INSERT INTO t(x) VALUES (1), (1)"),
        (["CREATE TABLE one(id INTEGER PRIMARY KEY)", "INSERT INTO one VALUES (5)"],
         "SELECT * FROM one WHERE id = 5 AND 7 IN one", "INSERT INTO one VALUES (7)"),
        (['CREATE TABLE t(id INTEGER PRIMARY KEY, "window")', "INSERT INTO t VALUES (5, 1)"],
         "SELECT * FROM t WHERE id = 5 AND window = 2 OR 1", "INSERT INTO t VALUES (7, 1)"),
        (["CREATE TABLE s(id INTEGER PRIMARY KEY AUTOINCREMENT)"],
         "SELECT seq FROM sqlite_sequence", "INSERT INTO s DEFAULT VALUES"),
        (ROWS, "SELECT name FROM sqlite_schema", "CREATE TABLE u(a)"),
        (ROWS, "SELECT name FROM pragma_table_info('t')", "ALTER TABLE t ADD COLUMN y"),
        (['CREATE TABLE ""(id INTEGER PRIMARY KEY)'], 'SELECT count(*) FROM ""', 'INSERT INTO "" VALUES (7)'),
        (['CREATE TABLE "*"(id INTEGER PRIMARY KEY)'],
         'SELECT * FROM "*" WHERE id = 7', 'INSERT INTO "*" VALUES (7)'),
        (['CREATE TABLE "a!"(id INTEGER PRIMARY KEY)'],
         "SELECT * FROM [a!] WHERE id = 7", "INSERT INTO [a!] VALUES (7)"),
        (["CREATE VIRTUAL TABLE f USING fts5(a)"], "SELECT id FROM f_content", "INSERT INTO f VALUES ('x')"),
        (["CREATE VIRTUAL TABLE f USING fts5(a)", "CREATE VIRTUAL TABLE terms USING fts5vocab(f, row)"],
         "SELECT * FROM terms", "INSERT INTO f VALUES ('x')"),
        ([*NOTES, "CREATE VIRTUAL TABLE f USING fts5(x, content=n, content_rowid=id)",
          "INSERT INTO f(rowid, x) VALUES (1, 'word')"],
         "SELECT * FROM f WHERE f MATCH 'word'", "UPDATE n SET x = 'other' WHERE id = 1"),
        (["CREATE TABLE t(id INTEGER PRIMARY KEY, k INT UNIQUE REFERENCES t(k) ON UPDATE CASCADE)",
          "INSERT INTO t VALUES (1, 1), (2, 2)", "PRAGMA foreign_keys = ON"],
         "SELECT * FROM t WHERE k = 5", "UPDATE t SET k = 5 WHERE id = 1"),
    ],
)  # fmt: skip
def test_unusual_statements(definitions: list[str], read: str, write: str) -> None:
    assert check(Database(*definitions), [Sql(read)], [Sql(write)])


def test_nocase_ignores_characters_after_a_nul() -> None:
    database = Database("CREATE TABLE t(id TEXT PRIMARY KEY COLLATE NOCASE, x)")
    database.show(Sql("INSERT INTO t VALUES (?, 1)", ("a\0b",)))
    write = Sql("UPDATE t SET x = 2 WHERE id = ?", ("a\0d",))
    assert check(database, [Sql("SELECT * FROM t WHERE id = ?", ("a\0c",))], [write])


def test_the_rows_of_returning_may_depend_on_other_tables() -> None:
    sql = "INSERT INTO customers(id) VALUES (1) RETURNING (SELECT count(*) FROM orders)"
    assert plan(parse(sql), SHOP).rw_sets_for([()]).read_set == {"customers*", "orders*"}
