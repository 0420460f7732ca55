"""Unusual values, names and result shapes do not cause false conflicts."""

import math
from typing import Any

import pytest

import pyrqlite.types
from pyrqlite import Connection, SerializationError
from tests.support.clients import query
from tests.support.io_modes import sync_only

pytestmark = pytest.mark.usefixtures("each_age")
io_mode = sync_only  # these tests do not depend on the I/O mode


VALUES: list[Any] = [
    None, 0, -1, 2**63 - 1, -(2**63), 0.1, -0.0, 1.0, 1e300, 5e-324, math.inf, -math.inf, "", "x'41'",
    "X'00ff'", "it's", '["41"]', "[1,2]", "null", "\x00", "a\x00b", "\n\t\r", "é☃\U0001f600", "1", "1.0",
    b"", b"\x00", b"x'41'", bytes(range(256)), "2026-11-23", "%", "\\u0041", '"', "\x1f", "\x7f", "\u2028",
]  # fmt: skip
NAMES = [
    't"x',
    "select",
    "x'41'",
    "a b",
    "é",
    "T-1",
    "[x]",
    "1",
    "a.b",
    "_pyrqlite",
    "%s",
    "--",
    ";",
]


def quote_name(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


class TestValues:
    def test_in_reads(self, client: Connection, other: Connection) -> None:
        other.executemany("INSERT INTO plain VALUES (?, ?)", list(enumerate(VALUES)))
        for number, value in enumerate(VALUES):
            assert query(client, "SELECT y FROM plain WHERE x = ?", number) == [(value,)]
        assert query(client, "SELECT * FROM plain") == list(enumerate(VALUES))
        client.execute("INSERT INTO t(id) VALUES (1)")
        assert query(client, "SELECT y FROM plain") == [(value,) for value in VALUES]
        client.commit()
        assert query(other, "SELECT id FROM t") == [(1,)]

    def test_in_conditions(self, client: Connection, other: Connection) -> None:
        other.executemany("INSERT INTO plain VALUES (?, ?)", list(enumerate(VALUES)))
        client.execute("INSERT INTO t(id) VALUES (1)")
        for number, value in enumerate(VALUES):
            assert (number,) in query(client, "SELECT x FROM plain WHERE y IS ?", value)
            assert client.execute("UPDATE plain SET x = x WHERE y IS ?", (value,)).rowcount >= 1
        client.commit()
        assert query(other, "SELECT id FROM t") == [(1,)]

    @pytest.mark.parametrize("collation", ["BINARY", "NOCASE", "RTRIM"])
    def test_in_order_by_min_and_max(
        self, collation: str, client: Connection, other: Connection
    ) -> None:
        other.execute(f"CREATE TABLE c (x INTEGER PRIMARY KEY, y COLLATE {collation})")
        values = [*VALUES, "A\0B", "a\0c", "a\0cd", "a", "A", "a ", "\x00 "]
        other.executemany("INSERT INTO c VALUES (?, ?)", list(enumerate(values)))
        for direction in ("", "DESC", "NULLS LAST", "DESC NULLS FIRST"):
            order = f"SELECT y FROM c ORDER BY y {direction}"
            rows = query(client, order)
            for count in range(len(values) + 1):
                # The order of equal strings is unspecified.
                assert len(query(client, f"{order} LIMIT ?", count)) == count
            assert query(client, f"{order} LIMIT ?", len(values) + 1) == rows
        for number, value in enumerate(values):
            sql = "SELECT max(y), min(y), count(y) FROM c WHERE x = ?"
            assert query(client, sql, number) == [(value, value, int(value is not None))]
        query(client, "SELECT max(y), min(y), count(*) FROM c")
        client.execute("INSERT INTO t(id) VALUES (1)")
        client.commit()
        assert query(other, "SELECT id FROM t") == [(1,)]

    def test_in_sums(self, client: Connection, other: Connection) -> None:
        other.execute("CREATE TABLE n (id INTEGER PRIMARY KEY, v INTEGER)")
        numbers = [5, -1, -(2**63), 2**63 - 1, None]  # in sorted order, a partial sum overflows
        other.executemany("INSERT INTO n VALUES (?, ?)", list(enumerate(numbers)))
        for highest, total in enumerate([5, 4, 4 - 2**63, 3, 3]):
            sql = "SELECT sum(v), count(v), count(*) FROM n WHERE id <= ?"
            rows = query(client, sql, highest)
            assert rows == [(total, highest + (highest < 4), highest + 1)]
        client.execute("INSERT INTO t(id) VALUES (1)")
        client.commit()
        assert query(other, "SELECT id FROM t") == [(1,)]

    def test_adapters_do_not_affect_validation(
        self, client: Connection, other: Connection, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        other.execute("INSERT INTO t VALUES (1, 2, 'ab'), (2, 3, 'b')")
        other.execute("INSERT INTO k VALUES ('ab', 1)")
        monkeypatch.setattr("pyrqlite.types.adapters", {})
        monkeypatch.setattr("pyrqlite.types.NATIVE_TYPES", {int, bytes, float, type(None)})
        pyrqlite.types.adapters[str] = str.upper
        assert query(client, "SELECT max(b) FROM t") == [("b",)]
        assert query(client, "SELECT b FROM t ORDER BY b LIMIT 1") == [("ab",)]
        assert query(client, "UPDATE k SET value = 2 RETURNING *") == [("ab", 2)]
        client.commit()
        assert query(other, "SELECT value FROM k") == [(2,)]

    @pytest.mark.parametrize("value", VALUES, ids=repr)
    def test_as_keys_in_returning(self, value: Any, client: Connection, other: Connection) -> None:
        if value is None:
            value = "NULL is no key"
        sql = "INSERT INTO k VALUES (?, ?) RETURNING key, value"
        shown = query(client, sql, value, value)
        updated = query(client, "UPDATE k SET value = value RETURNING key, value")
        assert updated == shown
        assert query(client, "DELETE FROM k RETURNING value, key") == [shown[0][::-1]]
        again = query(client, sql, value, value)
        client.commit()
        assert query(other, "SELECT * FROM k") == again == shown

    def test_replacement_character(self, client: Connection, other: Connection) -> None:
        other.execute("INSERT INTO plain VALUES (1, '\ufffd'), (2, 'good')")
        assert query(client, "SELECT y FROM plain WHERE x = 1") == [("\ufffd",)]
        assert query(client, "SELECT y FROM plain WHERE y = '\ufffd'") == [("\ufffd",)]
        client.execute("INSERT INTO t(id) VALUES (1)")
        client.commit()
        assert query(client, "SELECT y FROM plain WHERE x = 1") == [("\ufffd",)]
        client.execute("INSERT INTO t(id) VALUES (2)")
        other.execute("UPDATE plain SET y = 'q' WHERE x = 1")
        with pytest.raises(SerializationError):
            client.commit()

    @pytest.mark.parametrize("sql", ["ORDER BY x", "ORDER BY y", "WHERE x < 2"])
    def test_invalid_utf8_does_not_break_limit(
        self, sql: str, client: Connection, other: Connection
    ) -> None:
        other.execute("INSERT INTO plain VALUES (2, 'good'), (1, '\ufffd'), (3, '\ufffd')")
        other.execute("INSERT INTO plain VALUES (4, CAST(x'ff' AS TEXT))")
        for count in (0, 1):
            assert len(query(client, f"SELECT y FROM plain {sql} LIMIT ?", count)) == count
            assert len(query(client, f"SELECT y, x FROM plain {sql} LIMIT {count}")) == count
        client.execute("INSERT INTO t(id) VALUES (1)")
        client.commit()
        assert query(other, "SELECT id FROM t") == [(1,)]

    def test_clocks(self, client: Connection, other: Connection) -> None:
        other.execute(
            "CREATE TABLE c (id INTEGER PRIMARY KEY, at TIMESTAMP DEFAULT CURRENT_TIMESTAMP, v)"
        )
        returned = query(client, "INSERT INTO c(v) VALUES (1) RETURNING *")
        assert query(client, "SELECT * FROM c") == returned
        assert query(client, "SELECT v, at, id FROM c") == [
            (row[2], row[1], row[0]) for row in returned
        ]
        query(client, "SELECT v FROM c WHERE at > '2000-01-01'")
        client.commit()
        assert query(other, "SELECT * FROM c") == returned
        query(client, "SELECT at, v FROM c")
        client.execute("INSERT INTO t(id) VALUES (1)")
        other.execute("UPDATE c SET at = '1999-01-01 00:00:00'")
        with pytest.raises(SerializationError):
            client.commit()


class TestShapes:
    def test_many_columns(self, client: Connection, other: Connection) -> None:
        names = [f"c{number}" for number in range(150)]
        declared = ", ".join(f"{name} {'TIMESTAMP' if name == 'c77' else ''}" for name in names)
        other.execute(f"CREATE TABLE wide (id INTEGER PRIMARY KEY, {declared})")
        row = tuple(range(151))
        marks = ",".join("?" * 151)
        client.execute(f"INSERT INTO wide VALUES ({marks})", row)
        assert query(client, "SELECT * FROM wide") == [row]
        some = ", ".join(names[:70] + names[80:99])
        assert query(client, f"UPDATE wide SET c1 = c1 RETURNING {some}") == [
            (*row[1:71], *row[81:100])
        ]
        client.execute(f"INSERT INTO wide VALUES ({marks})", (1, *row[1:]))
        assert sorted(query(client, "SELECT * FROM wide")) == [row, (1, *row[1:])]
        client.commit()
        assert len(query(other, "SELECT * FROM wide")) == 2

    def test_large_reads(self, client: Connection, other: Connection) -> None:
        other.execute("INSERT INTO plain VALUES (1, ?)", ("x" * 1_200_000,))
        query(client, "SELECT y FROM plain WHERE x = 1")
        other.execute("INSERT INTO plain VALUES (2, 2)")
        client.execute("INSERT INTO t(id) VALUES (1)")
        client.commit()
        query(client, "SELECT y FROM plain WHERE x = 1")
        client.execute("INSERT INTO t(id) VALUES (2)")
        other.execute("UPDATE plain SET y = 1 WHERE x = 1")
        with pytest.raises(SerializationError):
            client.commit()

    def test_user_table_named_json_each(self, client: Connection, other: Connection) -> None:
        other.execute("CREATE TABLE json_each (id INTEGER PRIMARY KEY, value)")
        other.execute("INSERT INTO json_each VALUES (1, 'a'), (2, 'b')")
        assert len(query(client, "SELECT * FROM json_each")) == 2
        assert len(query(client, "UPDATE json_each SET value = 'c' RETURNING id")) == 2
        assert len(query(client, "INSERT INTO t(a) VALUES (1), (2) RETURNING id")) == 2
        client.commit()
        assert query(other, "SELECT value FROM json_each") == [("c",), ("c",)]

    @pytest.mark.parametrize("name", NAMES)
    def test_odd_names(self, name: str, client: Connection, other: Connection) -> None:
        table, column = quote_name(name), quote_name(f"{name} c")
        other.execute(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, {column})")
        assert query(
            client, f"INSERT INTO {table}({column}) VALUES (1) RETURNING id, {column}"
        ) == [(1, 1)]
        assert query(client, f"INSERT INTO {table}({column}) VALUES (2), (3) RETURNING *") != []
        assert len(query(client, f"UPDATE {table} SET {column} = 5 RETURNING {column}")) == 3
        assert query(client, f"SELECT x.{column} FROM {table} AS x WHERE x.id = 1") == [(5,)]
        assert query(client, f"DELETE FROM {table} AS x WHERE x.id = 2 RETURNING id") == [(2,)]
        client.commit()
        assert query(other, f"SELECT count(*) FROM {table}") == [(2,)]

    @pytest.mark.parametrize(
        ("sql", "values"),
        [
            ("SELECT b FROM t WHERE id = :id AND a = :a", {"id": 1, "a": 10}),
            ("SELECT b FROM t WHERE id = @id AND a = $a", {"id": 1, "a": 10}),
            ("SELECT b FROM t WHERE id = ?2 AND a = ?1", (10, 1)),
            ("SELECT b FROM t WHERE id = ?3 AND a = ?3 - ?1 + ?2", (1, 10, 1)),
            ("SELECT b FROM t WHERE a = ?2 AND id = ?1 LIMIT ?3", (1, 10, 5)),
            ("SELECT b FROM t WHERE a = :a AND id = :one LIMIT :one", {"a": 10, "one": 1}),
            ("SELECT b FROM t WHERE a = ? AND id = ? ORDER BY id LIMIT ? OFFSET ?", (10, 1, 1, 0)),
            ("UPDATE t SET b = :b WHERE id = :id AND a = :a RETURNING b", {"b": "x", "a": 10, "id": 1}),
            ("UPDATE t SET b = ?, a = ? WHERE id = ? RETURNING b", ("x", 10, 1)),
            ("UPDATE t SET b = ?3 WHERE id = ?2 AND a = ?1 RETURNING b", (10, 1, "x")),
            ("UPDATE t AS v SET b = 'x' WHERE v.id = ? RETURNING b", (1,)),
            ("UPDATE main.t SET b = ? WHERE id = ? RETURNING b", ("x", 1)),
            ("DELETE FROM t WHERE a = :a AND id = :id RETURNING b", {"id": 1, "a": 10}),
            ("DELETE FROM main.t WHERE id IN (?, ?) RETURNING b", (1, 5)),
        ],
    )  # fmt: skip
    def test_parameters(self, sql: str, values: Any, client: Connection, other: Connection) -> None:
        other.execute("INSERT INTO t VALUES (1, 10, 'x'), (2, 10, 'y')")
        assert client.execute(sql, values).fetchall() == [("x",)]
        client.execute("INSERT INTO plain VALUES (1, 1)")
        client.commit()
        assert query(other, "SELECT * FROM plain") == [(1, 1)]

    def test_rows_that_replace_each_other(self, client: Connection, other: Connection) -> None:
        sql = "REPLACE INTO k VALUES ('a', 1), ('a', 2), ('b', 3) RETURNING key, value"
        assert query(client, sql) == [("a", 1), ("a", 2), ("b", 3)]
        client.commit()
        assert query(other, "SELECT * FROM k") == [("a", 2), ("b", 3)]

    def test_columns_that_shadow_rowid(self, client: Connection, other: Connection) -> None:
        other.execute("CREATE TABLE hidden (rowid TEXT UNIQUE, _rowid_, oid)")
        for connection, name in ((client, "a"), (other, "b")):
            sql = "INSERT INTO hidden VALUES (?, 1, 2) RETURNING rowid, oid"
            assert query(connection, sql, name) == [(name, 2)]
        assert query(client, "SELECT rowid FROM hidden ORDER BY rowid") == [("a",), ("b",)]
        client.commit()
        assert query(other, "SELECT count(*) FROM hidden") == [(2,)]

    @pytest.mark.parametrize("limit", [0, 1, 2, 3, 4, 100, 2**63 - 2, 2**63 - 1, -1])
    @pytest.mark.parametrize("order", ["", "ORDER BY id", "ORDER BY a", "ORDER BY name"])
    def test_limits(self, limit: int, order: str, client: Connection, other: Connection) -> None:
        other.execute("INSERT INTO u VALUES (1, 'a', 1), (2, 'b', 1), (3, 'c', 1)")
        order = order.replace("a", "n") if order == "ORDER BY a" else order
        wanted = [(1,), (2,), (3,)][: limit if limit >= 0 else None]
        for sql, values in ((f"LIMIT {limit}", ()), ("LIMIT ?", (limit,))):
            cursor = client.execute(f"SELECT id FROM u {order} {sql}", values)
            assert cursor.fetchall() == wanted
        client.execute("INSERT INTO plain VALUES (1, 1)")
        client.commit()
        assert query(other, "SELECT * FROM plain") == [(1, 1)]

    @pytest.mark.parametrize("limit", [1, 2, 3])
    @pytest.mark.parametrize("place", [1, 2, 3])
    def test_limit_with_replacement_characters(
        self, limit: int, place: int, client: Connection, other: Connection
    ) -> None:
        rows = [(n, "\ufffd" if n == place else "good") for n in (1, 2, 3)]
        other.executemany("INSERT INTO plain VALUES (?, ?)", rows)
        assert query(client, "SELECT x, y FROM plain LIMIT ?", limit) == rows[:limit]
        client.execute("INSERT INTO plain VALUES (4, 4)")
        client.commit()

    def test_row_after_the_limit_was_not_seen(self, client: Connection, other: Connection) -> None:
        other.execute("INSERT INTO u VALUES (1, 'a', 1), (2, 'b', 1), (3, 'c', 1)")
        for limit in (0, 1, 2):
            assert len(query(client, "SELECT * FROM u ORDER BY id LIMIT ?", limit)) == limit
        client.execute("INSERT INTO plain VALUES (1, 1)")
        other.execute("UPDATE u SET n = 5 WHERE id = 3")
        client.commit()
        assert query(other, "SELECT * FROM plain") == [(1, 1)]


VIEW = """
CREATE TABLE days (id INTEGER PRIMARY KEY, day DATE);
CREATE VIEW shown AS SELECT id, day, day AS "a day" FROM days;
CREATE TRIGGER put INSTEAD OF INSERT ON shown BEGIN INSERT INTO days(day) VALUES (new.day); END;
CREATE TRIGGER change INSTEAD OF UPDATE ON shown BEGIN UPDATE days SET day = new.day WHERE id = old.id; END;
CREATE TRIGGER remove INSTEAD OF DELETE ON shown BEGIN DELETE FROM days WHERE id = old.id; END;
"""


def test_returned_through_a_view(client: Connection, other: Connection) -> None:
    """A server that knew the declared column types would parse the strings as dates."""
    other.executescript(VIEW)
    for connection in (other, client):
        for value in VALUES:
            cursor = connection.execute(
                "INSERT INTO shown(day) VALUES (?) RETURNING day, shown.day AS again", (value,)
            )
            assert cursor.fetchall() == [(value, value)]
            assert cursor.column_names == ("day", "again")
            assert cursor.description is not None
            assert cursor.description[0][1] == "date"
        connection.execute("DELETE FROM shown WHERE id > 1")
        changed = connection.execute("UPDATE shown SET day = 'abc' RETURNING *")
        assert changed.fetchall() == [(1, "abc", None)]
        assert changed.column_names == ("id", "day", "a day")
        gone = connection.execute("DELETE FROM shown RETURNING day, id")
        assert gone.fetchall() == [("abc", 1)]
        connection.commit()
    assert query(other, "SELECT * FROM days") == []
