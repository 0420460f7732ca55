"""A replica returns the same rows, order, types, column names and errors as the server."""

import math
from typing import Any

import pytest

import pyrqlite
from pyrqlite import Connection
from tests.support.replica_sites import Site, from_replica, replica_of

TABLES = """
CREATE TABLE item (
    code TEXT PRIMARY KEY, name VARCHAR(20) COLLATE NOCASE, pad TEXT COLLATE RTRIM, price Real,
    amount DECIMAL(5, 2), day DATE, data, doc JSON, initial AS (substr(name, 1, 1))
);
CREATE INDEX item_name ON item (name);
CREATE INDEX item_day ON item (date(day)) WHERE price > 0;
CREATE TABLE tag (item REFERENCES item, word TEXT, n INT, PRIMARY KEY (word DESC, item)) WITHOUT ROWID;
CREATE TABLE note (body, n INT);
CREATE VIEW cheap (what, cost) AS SELECT name, price FROM item WHERE price < 2;
INSERT INTO item VALUES
    ('z', 'apple', 'a ', 1, '1.50', '2024-02-29', x'6162', '{"a": [1, 2.5]}'),
    ('y', 'Apple', 'a', 0.1, 2, '2024-01-31 23:59:59', 'ab', '[]'),
    ('x', 'Äpfel', 'b', 1, 'text', 2460000.5, 1e100, 'null');
INSERT INTO tag SELECT code, name, 1 FROM item;
INSERT INTO note VALUES ('first', 1), ('second', 1), ('third', 1);
"""
# These changes reach the replica through the change log, which must preserve the row order.
CHANGES = """
INSERT INTO item VALUES ('a', 'APPLE', NULL, 1, 9223372036854775807, NULL, '', '{"a": "é"}');
UPDATE item SET price = price + 0.2 WHERE code = 'y';
UPDATE item SET pad = 'a  ' WHERE code = 'z';
UPDATE note SET body = 'first!' WHERE body = 'first';
"""
BY_REPLICA = """
SELECT * FROM item
SELECT rowid, * FROM note
SELECT _rowid_, I.Code, (name), name COLLATE BINARY, +price, 1, 'a' "b c", NULL FROM item AS i
SELECT code, code, "code" FROM main.item
SELECT * FROM tag
SELECT * FROM cheap
SELECT code FROM item ORDER BY name
SELECT code FROM item ORDER BY name DESC LIMIT 3
SELECT code FROM item ORDER BY price LIMIT 2 OFFSET 1
SELECT body FROM note ORDER BY n DESC LIMIT 1
SELECT code FROM item WHERE name = 'APPLE' AND pad = 'a'
SELECT DISTINCT name FROM item
SELECT name, code, count(*), min(pad), group_concat(code) FROM item GROUP BY name
SELECT name FROM item UNION SELECT body FROM note
SELECT price FROM item UNION ALL SELECT body FROM note
SELECT * FROM item JOIN tag ON tag.item = item.code LEFT JOIN note USING (n)
SELECT code, rank() OVER (ORDER BY price), lag(code) OVER (PARTITION BY name) FROM item
SELECT (SELECT day FROM item), EXISTS (SELECT 1 FROM tag), (1, 2) < (1, 3)
SELECT upper(name), lower(name), length(data), typeof(amount), quote(data), hex(price) FROM item
SELECT sum(price), avg(amount), total(price), max(data), round(sum(price), 1) FROM item
SELECT price || '', CAST(price AS TEXT), CAST(data AS INT), amount + 1, 1 / 0, 7 % -2 FROM item
SELECT code, name LIKE 'äp%', doc LIKE '{%', code GLOB '[xy]', price NOT LIKE '1._' FROM item
SELECT code FROM item WHERE name LIKE 'a%'
SELECT code FROM item WHERE code GLOB 'x*' OR name LIKE 'A!%' ESCAPE '!'
SELECT date(day, '+1 month'), strftime('%Y %W %f', day), unixepoch(day), printf('%.2f', price) FROM item
SELECT code FROM item WHERE date(day) > '2023' AND price > 0
SELECT doc -> '$.a', doc ->> '$.a[1]', json_type(doc), json_object('p', price) FROM item
WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3) SELECT * FROM n
SELECT * FROM item WHERE 0
SELECT * FROM (VALUES (1, 'a'), (2.0, x''))
"""
BY_ANY = """
SELECT nothing_here FROM item
SELECT "nothing here" FROM item
SELECT * FROM missing
SELECT n FROM tag, note
SELECT sum(amount) FROM item, note WHERE typeof(amount) = 'integer'
SELECT json_extract(name, '$') FROM item
SELECT abs(-amount - 1) FROM item
SELECT code FROM item LIMIT 'a'
SELECT code FROM item ORDER BY name COLLATE missing
SELECT name LIKE 'a' ESCAPE 'ab' FROM item
SELECT substr() FROM item
SELECT substr(data, 2), CAST(x'ff' AS TEXT) FROM item
SELECT "name LIKE 'a%'" FROM (SELECT name LIKE 'a%' FROM item)
SELECT name FROM sqlite_schema WHERE type = 'trigger'
SELECT value FROM item, json_each(doc)
VALUES (1, 2), (3, 4)
"""


def result_of(connection: Connection, sql: str) -> tuple[Any, ...]:
    try:
        cursor = connection.execute(sql)
        return cursor.description, repr(cursor.fetchall())
    except pyrqlite.Error as error:
        return type(error), str(error)
    finally:
        connection.rollback()


def test_results_match_server(site: Site) -> None:
    site.writer.executescript(TABLES)
    connection, _ = site.warm()
    site.writer.executescript(CHANGES)
    from_replica(connection)
    reader, manual = replica_of(connection).reader, site.connect(autocommit=False)
    different, by_node = {}, set()
    for sql in f"{BY_REPLICA}{BY_ANY[1:]}".strip().splitlines():
        expected = result_of(site.writer, sql)
        for client in (connection, connection, manual, manual):  # a cached query takes a fast path
            before = reader.hits
            if (found := result_of(client, sql)) != expected:
                different[sql] = found, expected
            if reader.hits == before and client is connection:
                by_node.add(sql)
    assert not different
    assert not by_node.intersection(BY_REPLICA.splitlines())


@pytest.mark.parametrize("day", ["2026-01-01 24:00", "2023-02-29", "2026-04-31", "-0004-01-01"])
def test_server_evaluates_unusual_dates(site: Site, day: str) -> None:
    site.writer.executescript(TABLES)
    site.writer.execute("UPDATE item SET day = ?", (day,))
    connection, _ = site.warm()
    from_replica(connection)
    reader = replica_of(connection).reader
    before = reader.hits
    for argument, values in (("day", ()), (f"'{day}'", ()), ("?", (day,))):
        sql = f"SELECT strftime('%F', {argument}) FROM item"
        expected = site.writer.execute(sql, values).fetchall()
        assert connection.execute(sql, values).fetchall() == expected
    assert reader.hits == before


@pytest.mark.parametrize("key", [b"\x00\xff", b"", "x'00ff'", "é'", 2.5, math.inf])
def test_writes_find_their_rows_by_any_key(any_site: Site, key: object) -> None:
    """Some values are encoded differently for the server and for the replica."""
    any_site.writer.execute("CREATE TABLE keyed (id PRIMARY KEY, n)")
    any_site.writer.execute("INSERT INTO keyed VALUES (?, 1)", (key,))
    any_site.warm()
    connection = any_site.connect(autocommit=False)
    with pytest.raises(pyrqlite.IntegrityError):
        connection.execute("INSERT INTO keyed VALUES ('other', 2), (?, 2)", (key,))
    connection.rollback()
    with pytest.raises(pyrqlite.IntegrityError):
        connection.execute("INSERT INTO keyed VALUES (?, 2)", (key,))
