"""DDL deletes the versions of dropped and renamed tables, and hides no conflict."""

from __future__ import annotations

import json
from urllib.request import Request, urlopen

import pytest

from pyrqlite import Connection, SerializationError
from tests.support.clients import Connect, query
from tests.support.servers import RunningServer

CREATE = (
    "CREATE TABLE Stock (id INTEGER PRIMARY KEY, code TEXT UNIQUE, amount INT CHECK (amount >= 0))"
)
AWAY, BACK = "ALTER TABLE Stock RENAME TO moved", "ALTER TABLE moved RENAME TO Stock"
SELL = "UPDATE stock SET amount = 0 WHERE id = 1"


@pytest.fixture(autouse=True)
def stock(other: Connection) -> None:
    other.execute(CREATE)
    # A rename quotes the name. With quotes from the start, only versions can reveal later renames.
    other.execute(AWAY)
    other.execute(BACK)
    other.execute("INSERT INTO stock VALUES (1, 'tea', 5)")


def versions(connection: Connection, pattern: str = "stock*") -> list[tuple[str]]:
    return query(connection, "SELECT name FROM _pyrqlite_versions WHERE name GLOB ?", pattern)


def read_and_write(connection: Connection, condition: str = "id = 1") -> None:
    connection.execute("BEGIN")
    [(amount,)] = query(connection, f"SELECT sum(amount) FROM stock WHERE {condition}")
    connection.execute("INSERT INTO k VALUES ('seen', ?)", [amount])


@pytest.mark.parametrize("ddl", ["DROP TABLE stock", AWAY])
@pytest.mark.parametrize("way", ["autocommit", "transaction", "script"])
def test_no_version_remains(client: Connection, other: Connection, ddl: str, way: str) -> None:
    client.execute("INSERT INTO stock (code) VALUES ('rice')")
    client.commit()
    other.execute("DELETE FROM stock WHERE id = 1")
    other.execute("UPDATE stock SET code = upper(code)")
    assert versions(other)
    if way == "transaction":
        client.execute("INSERT INTO stock VALUES (7, 'salt', 1)")
        client.execute(ddl)
        client.commit()
    else:
        (other.executescript if way == "script" else other.execute)(ddl)
    assert versions(other) == []


@pytest.mark.parametrize("condition", ["id = 1", "code = 'tea'", "amount > 0"])
@pytest.mark.parametrize(
    "race",
    [
        [SELL, "DROP TABLE plain"],
        [SELL, AWAY, BACK],
        [SELL, "DROP TABLE stock", CREATE.replace("Stock", '"Stock"')],
    ],
    ids=["other table", "rename", "recreate"],
)
def test_conflict_outlasts_its_version(
    client: Connection, other: Connection, condition: str, race: list[str]
) -> None:
    read_and_write(client, condition)
    for statement in race:
        other.execute(statement)
    assert versions(other) == []
    with pytest.raises(SerializationError):
        client.commit()
    assert query(other, "SELECT * FROM k") == []


def test_pruning_does_not_conflict(client: Connection, other: Connection) -> None:
    read_and_write(client)
    other.execute("DROP TABLE plain")
    client.commit()
    assert query(other, "SELECT * FROM k") == [("seen", 5)]


@pytest.mark.parametrize("tracked", ["stock", None])
@pytest.mark.parametrize("ddl", [["DROP TABLE plain"], [AWAY, BACK], ["DROP TABLE stock", CREATE]])
def test_external_writes_still_conflict(
    server: RunningServer,
    client: Connection,
    other: Connection,
    tracked: str | None,
    ddl: list[str],
) -> None:
    other.admin.track(tracked)
    for statement in ddl:
        other.execute(statement)
    read_and_write(client)
    body = json.dumps(["REPLACE INTO stock VALUES (1, 'tea', 9)"]).encode()
    urlopen(Request(f"{server.url}/db/execute", body, {"Content-Type": "application/json"})).close()
    with pytest.raises(SerializationError):
        client.commit()


def test_dropped_tracked_table_is_pruned_by_next_ddl(other: Connection) -> None:
    other.admin.track()
    other.execute("DROP TABLE stock")
    other.execute("DROP TABLE plain")
    assert versions(other, "*[sS]tock*") == []


def test_names_that_look_like_conflict_ranges_stay(connect: Connect) -> None:
    named = connect(autocommit=True, name="shop-1")
    named.execute('CREATE TABLE "log-2" (id INTEGER PRIMARY KEY)')
    named.admin.track("log-2")
    named.execute("DROP TABLE plain")
    assert len(versions(named, "_pyrqlite_*-[12]")) == 2
