"""INSERTs that differ only in literal values share a plan, and still give SQLite's results."""

import sqlite3
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite._plan.plan import WritePlan
from pyrqlite._sql.literal_inserts import MAX_AS_WRITTEN, bind_literals

pytestmark = pytest.mark.main

SCHEMA = """
CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT UNIQUE, price REAL CHECK (price <> 13), data);
CREATE TABLE visit (page INT);
"""
VALUES = [
    "007",
    "-9223372036854775808",
    "9223372036854775808",
    "0x10",
    "1.0",
    "-1.5e+20",
    "0.1000000000000000055",
    "9.0e999",
    "null",
    "''",
    "'it''s ?, (1, 2); é'",
    "'x''00'''",
    "X'00fF'",
    "x''",
    "'a,' || 1 || ',b'",
    "replace('a\\n', '\\n', char(10))",
    "/* ,' */ ';'",
]
STATEMENTS = [
    *(f"INSERT OR REPLACE INTO item VALUES (NULL, {each}, {each}, {each});" for each in VALUES),
    "INSERT INTO item (name) VALUES ('a'), ('b') RETURNING id, 1, 'x', name",
    "INSERT INTO item (name) VALUES ('a') ON CONFLICT (name) DO UPDATE SET (price, data) = (1, 2)",
    "INSERT INTO item (name) VALUES ('a')",
    "INSERT INTO item (price) VALUES (13)",
    "INSERT INTO item (id) VALUES ('text')",
    "INSERT INTO item VALUES (1, 2)",
    "INSERT INTO item (name) VALUES ('c') (1)",
    # SQLite's versions write different numbers of digits for a REAL in a TEXT column.
    "SELECT id, substr(quote(name), 1, 14), price, typeof(price), data, typeof(data) FROM item",
]


def use_up_first_inserts(connection: Any) -> None:
    for page in range(MAX_AS_WRITTEN):
        connection.execute(f"INSERT INTO visit VALUES ({page})")


def results(connection: Any) -> list[object]:
    found: list[object] = []
    with closing(connection):
        connection.executescript(SCHEMA)
        use_up_first_inserts(connection)
        for sql in STATEMENTS:
            try:
                cursor = connection.execute(sql)
            except (sqlite3.Error, pyrqlite.Error) as error:
                found.append(str(error))
            else:
                names = [column[0] for column in cursor.description or ()]
                found.append((names, cursor.fetchall()) if names else cursor.lastrowid)

        connection.commit()
        found.append(connection.execute(STATEMENTS[-1]).fetchall())
    return found


@pytest.mark.parametrize("isolation_level", ["DEFERRED", None])
def test_results_are_those_of_sqlite(url: str, isolation_level: Any) -> None:
    expected = results(sqlite3.connect(":memory:", isolation_level=isolation_level))
    assert results(pyrqlite.sqlite3.connect(url, isolation_level=isolation_level)) == expected


def test_later_inserts_are_not_planned_and_conflicts_show_them_as_written(
    url: str, connection: pyrqlite.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    connection.executescript(SCHEMA)
    with closing(pyrqlite.connect(url)) as writer:
        use_up_first_inserts(writer)
        writer.execute("INSERT INTO item VALUES (1, 'pen', 1.5, NULL);")
        with monkeypatch.context() as patch:
            patch.setattr(WritePlan, "__init__", None)
            writer.execute("INSERT INTO item VALUES (2, 'ink', NULL, x'00');")

        connection.execute("INSERT INTO item (id, name) VALUES (3, 'ink')")
        with pytest.raises(pyrqlite.SerializationError) as caught:
            writer.commit()
    assert caught.value.statement == "INSERT INTO item VALUES (2, 'ink', NULL, x'00')"


@pytest.mark.every_case
@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO item VALUES (?, 1)",
        "INSERT INTO item VALUES (:id, 1)",
        "INSERT INTO visit VALUES (:page) /* or, 1, */",
        "INSERT INTO search (search) VALUES ('optimize')",
        "INSERT INTO visit VALUES (9007199254740993.0)",  # halfway between two floats
        "INSERT INTO visit VALUES (1.0e-99)",
        "REPLACE INTO visit VALUES (1), (2)",
    ],
)
def test_literals_stay(sql: str) -> None:
    assert bind_literals(sql) is None


def test_a_repeated_insert_stays_as_written() -> None:
    as_written: set[str] = set()
    texts = [f"INSERT INTO visit VALUES ({page})" for page in range(MAX_AS_WRITTEN + 1)]
    are_bound = [bool(bind_literals(sql, as_written)) for sql in (*texts, texts[0])]
    assert are_bound[-3:] == [False, True, False]


def test_a_null_character_is_refused() -> None:
    with pytest.raises(pyrqlite.ProgrammingError, match="null character"):
        bind_literals("INSERT INTO visit VALUES ('\0')")
