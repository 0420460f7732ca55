"""Query pushdown returns SQLite's result without fetching whole tables.

It applies to queries that call a Python function in the select list or use a small TEMP table.
"""

import itertools
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import sqlite3
from pyrqlite._client_objects.inlined_tables import inline_tables
from pyrqlite._plan.conflicts.predicate import FetchLimits
from tests.integration.driver.client_objects.steps import define
from tests.support.clients import write_by_queue
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import Compare

STOCK = """
CREATE TABLE product (id INTEGER PRIMARY KEY, sku TEXT UNIQUE, kind TEXT COLLATE NOCASE, price REAL);
WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50)
    INSERT INTO product SELECT i, 's' || i, substr('aAb', i % 3 + 1, 1), i / 4.0 FROM n;
CREATE TEMP TABLE delivery (sku VARCHAR(9), amount INT);
INSERT INTO delivery VALUES ('s3', 1), ('s9', 2.5), ('new', 3), (NULL, NULL);
CREATE TEMP TABLE ids (id);
INSERT INTO ids VALUES (3), ('4'), (5.0);
CREATE TEMP TABLE dated (sku TEXT, day DATE);
INSERT INTO dated VALUES ('s3', '2024-05-06');
CREATE TEMP TABLE kept (a);
"""

PUSHED = """
SELECT ceil(count(*) / 20.0), sqrt(avg(price * price)) AS root FROM product
SELECT CAST(ceil((SELECT count(*) FROM product) / :n) AS INT) + :n
SELECT coalesce(floor(max(price)), 0), sku FROM product WHERE id > 99
SELECT kinds(id, price, :n) /* why */, *, shout(sku) || kind, id FROM product ORDER BY price DESC LIMIT :n OFFSET 2
SELECT kinds(count(*), min(id)), lower(kind) k FROM product GROUP BY 2 HAVING k <> '' ORDER BY 2 DESC
SELECT shout(a.sku) sku, b.sku FROM product a JOIN product b USING (id) WHERE id BETWEEN 3 AND 6 ORDER BY a.sku
SELECT kinds(kind = 'A', id = '1', json_array(json(id)), rank() OVER (ORDER BY id)) FROM product ORDER BY id LIMIT 3
SELECT CASE WHEN shout(kind) = 'A' THEN sku ELSE id END, sku REGEXP '2' FROM product ORDER BY id LIMIT 4
SELECT counter(), fails(id) FROM product LIMIT 0
SELECT fails(id) FROM product LIMIT 1
SELECT shout(name) FROM search WHERE search MATCH 'ann'
SELECT * FROM delivery JOIN product USING (sku) ORDER BY id
SELECT day, day > '2025', date(day, '+1 day') FROM dated JOIN product USING (sku)
SELECT DISTINCT kind FROM product NATURAL JOIN temp.delivery
SELECT d.*, shout(kind) FROM delivery d LEFT JOIN product USING (sku) ORDER BY amount
SELECT count(*), ceil(sum(amount)) FROM product LEFT JOIN delivery ON delivery.sku = product.sku
SELECT count(*) FROM product FULL JOIN delivery USING (sku)
SELECT sku, sku IN (SELECT sku FROM product), sku NOT IN (SELECT nullif(sku, 's9') FROM product) FROM delivery
SELECT count(*) FROM product WHERE sku NOT IN (SELECT sku FROM delivery)
SELECT count(*), (SELECT count(*) FROM ids) FROM product WHERE id NOT IN ids AND sku NOT IN kept
SELECT count(*) FROM product p WHERE NOT EXISTS (SELECT 1 FROM dated WHERE sku = p.sku)
SELECT sku FROM delivery d WHERE NOT EXISTS (SELECT 1 FROM product WHERE sku = d.sku)
SELECT sku FROM delivery EXCEPT SELECT sku FROM product ORDER BY 1
WITH RECURSIVE c AS (SELECT * FROM ids WHERE id > :n) SELECT * FROM c JOIN product USING (id) ORDER BY sku
INSERT INTO kept SELECT shout(sku) FROM product ORDER BY id DESC LIMIT :n
INSERT INTO kept SELECT price FROM delivery JOIN product USING (sku)
CREATE TEMP TABLE made AS SELECT amount, shout(kind) FROM delivery JOIN product USING (sku)
SELECT * FROM kept, made ORDER BY 1, 2
INSERT INTO product (sku) SELECT sku FROM delivery WHERE sku NOT IN (SELECT sku FROM product)
UPDATE product SET price = 0 WHERE id IN (SELECT id FROM delivery JOIN product USING (sku))
DELETE FROM product WHERE id NOT IN (SELECT id FROM ids) AND price > 0
SELECT * FROM product ORDER BY id
"""

TRAPS = """
SELECT shout(kind) = kind, shout('1') = +id, shout('1') IN (SELECT id), nullif(kind, shout(kind)) FROM product
SELECT CASE id WHEN shout('1') THEN 1 END FROM product ORDER BY id
SELECT shout(sku COLLATE NOCASE) = 's1' FROM product ORDER BY id
SELECT json_array(json(data), shout(id)) FROM customer ORDER BY id
SELECT sqrt(id) IS TRUE FROM product ORDER BY id
SELECT shout(what) IN log FROM log
SELECT CASE WHEN json_valid(sku) THEN shout(json(sku)) END FROM product
SELECT DISTINCT floor(price) FROM product ORDER BY id
SELECT mod(id, 7) AS price FROM product ORDER BY price, id LIMIT 3
SELECT mod(id, 7) FROM product ORDER BY 1, id LIMIT 3
SELECT *, mod(id, 7) FROM product ORDER BY (5), id LIMIT 3
SELECT mod(id, price) FROM product ORDER BY 2
SELECT shout(sku) AS s FROM product WHERE "s" = 'S1'
SELECT sum(floor(price)) FROM product
SELECT added(id) FROM product
SELECT counter(), id FROM product ORDER BY price DESC
SELECT delivery.rowid, id FROM delivery JOIN product USING (sku) ORDER BY id
SELECT (SELECT max(rowid) FROM delivery) FROM product
SELECT temp.delivery.amount FROM delivery JOIN product USING (sku) ORDER BY id
WITH ids AS (SELECT 9 AS id) SELECT sku FROM ids JOIN product USING (id)
SELECT sku FROM delivery, product
"""


@pytest.fixture(autouse=True)
def _stock(compare: Compare) -> None:
    compare(define)
    compare(lambda connection: connection.executescript(STOCK))


@pytest.fixture
def _few_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "pyrqlite._transaction.workspace.predicate_queries.MAX_LIMITS", FetchLimits(3, 1000)
    )


def run(compare: Compare, sql: str) -> Any:
    return compare(lambda connection: connection.execute(sql, {"n": 3}))


each_state = pytest.mark.parametrize(
    "first",
    ["SELECT 1", "INSERT INTO ids VALUES (7)", "UPDATE product SET price = 99 WHERE id = 3"],
)


@each_state
@pytest.mark.usefixtures("_few_rows")
def test_no_table_is_fetched(compare: Compare, first: str) -> None:
    for sql in (first, *PUSHED.strip().splitlines(), "COMMIT"):
        assert isinstance(run(compare, sql)[0], list) or "fails" in sql


@each_state
def test_unsafe_rewrites_are_skipped(compare: Compare, first: str) -> None:
    for sql in (first, *TRAPS.strip().splitlines(), "INSERT INTO log VALUES (1)", "COMMIT"):
        run(compare, sql)


@pytest.mark.parametrize(
    ("declared", "rows"),
    [
        ("", "(1), ('1'), (2.5), ('a'), (x'61'), (NULL)"),
        ("", "(1)"),
        ("TEXT", "(1), ('01'), ('a'), (NULL)"),
        ("TEXT COLLATE NOCASE", "('a'), (2.5)"),
        ("INT", "(1), (2.5), (9007199254740993)"),
        ("REAL", "(1), (9e999)"),
        ("DATE", "('2024-05-06'), ('0-1'), (1), (2.5), (x'61'), (NULL)"),
        ("REAL COLLATE NOCASE", "(1), ('a'), ('')"),
        ("TEXT", "(1), (x'61')"),
    ],
)
@pytest.mark.usefixtures("_few_rows")
def test_a_column_keeps_its_affinity_and_collation(
    compare: Compare, declared: str, rows: str
) -> None:
    script = f"""
        CREATE TABLE mixed (i INT, t TEXT, n TEXT COLLATE NOCASE, b);
        CREATE INDEX texts ON mixed (t);
        WITH c(v) AS (VALUES (1), ('1'), ('01'), (2.5), ('a'), ('A'), (x'61'))
            INSERT INTO mixed SELECT v, v, v, v FROM c;
        CREATE TEMP TABLE few (x {declared});
        INSERT INTO few VALUES {rows};
    """
    compare(lambda connection: connection.executescript(script))
    forms = ("x = {}", "{} = x", "x < {}", "{} IN few", "x NOT IN (SELECT {} FROM mixed)")
    for form, other in itertools.product(forms, (*"itnb", "'1'", "1", "CAST(1 AS TEXT)")):
        where = form.format(other)
        run(compare, f"SELECT x, mixed.rowid FROM few, mixed WHERE {where} ORDER BY 1, 2")


@pytest.mark.parametrize(
    ("key", "condition", "is_pushed"),
    [
        ("PRIMARY KEY", "low <= price", False),
        ("UNIQUE", "low BETWEEN id AND id + 1", False),
        ("UNIQUE", "low = id OR low = price", False),
        ("UNIQUE", "low = price AND low > 3", True),
        ("", "low <= price", True),
    ],
)
def test_pushdown_is_skipped_if_it_would_lose_an_index(
    compare: Compare, monkeypatch: pytest.MonkeyPatch, key: str, condition: str, is_pushed: bool
) -> None:
    run(compare, f"CREATE TEMP TABLE tier (low INTEGER {key})")
    run(compare, "INSERT INTO tier SELECT id FROM product UNION SELECT 0")
    inlined = []

    def record(*arguments: Any) -> Any:
        inlined.append(inline_tables(*arguments))
        return inlined[-1]

    monkeypatch.setattr("pyrqlite._client_objects.pushdown.inline_tables", record)
    run(compare, f"SELECT sum((SELECT max(low) FROM tier WHERE {condition})) FROM product")
    assert bool(inlined) == is_pushed


@pytest.mark.usefixtures("_few_rows")
def test_converters_get_the_declared_types(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sqlite3.converters, "VARCHAR", list)
    monkeypatch.setitem(sqlite3.converters, "REAL", bytes)
    with closing(sqlite3.connect(server.url, detect_types=sqlite3.PARSE_DECLTYPES)) as typed:
        typed.executescript("CREATE TEMP TABLE d (sku VARCHAR(9)); INSERT INTO d VALUES ('s2')")
        found = typed.execute("SELECT sku, price, ceil(price) FROM d JOIN product USING (sku)")
        assert found.fetchall() == [(list(b"s2"), b"0.5", 1.0)]


@pytest.mark.parametrize(("changed", "conflicts"), [(3, True), (4, False)])
def test_the_commit_validates_the_result(
    connection: sqlite3.Connection, server: RunningServer, changed: int, conflicts: bool
) -> None:
    connection.execute(
        "INSERT INTO empty SELECT ceil(sum(price)) FROM delivery NATURAL JOIN product"
    )
    with closing(pyrqlite.connect(server.url, autocommit=True)) as other:
        write_by_queue(other, "UPDATE product SET price = 77 WHERE id = ?", (changed,))
    if conflicts:
        with pytest.raises(pyrqlite.SerializationError):
            connection.commit()
    else:
        connection.commit()
