"""DDL deletes the versions of dropped and renamed tables, and hides no conflict."""

import json
from unittest.mock import Mock
from urllib.request import Request, urlopen

import pytest

from pyrqlite import Connection, SerializationError
from pyrqlite._database.system_tables.version_pruning import PRUNE_VERSIONS
from tests.support.canned_nodes import LocalNode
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
    assert versions(other, "stock[*]") == []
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


@pytest.mark.parametrize("name", ["Orders", "stock_item", "Ärzte", "shop.order"])
def test_existing_tables_keep_their_buckets(other: Connection, name: str) -> None:
    other.execute(f'CREATE TABLE "{name}" (id TEXT PRIMARY KEY, Code TEXT UNIQUE)')
    other.execute(f"""INSERT INTO "{name}" VALUES ('a', 'b')""")
    buckets = versions(other, "*:[0-9]*")

    other.execute("ALTER TABLE plain ADD COLUMN z")

    assert len(buckets) == 4
    assert versions(other, "*:[0-9]*") == buckets


@pytest.mark.parametrize(
    "name", ["stock1", "Stock_2", "stock 3", "stock-2027-01-05", "stock.2027", "sto", "A", "zürich"]
)
def test_similar_name_keeps_no_version(other: Connection, name: str) -> None:
    other.execute(f'CREATE TABLE "{name}" (id INTEGER PRIMARY KEY, code TEXT UNIQUE)')
    other.execute(f"""INSERT INTO "{name}" VALUES (1, 'a'), (2, 'b')""")
    other.execute(f'DELETE FROM "{name}" WHERE id = 1')
    pattern = f"{name.lower()}[-*!#:.]*"
    assert versions(other, pattern)

    other.execute(f'DROP TABLE "{name}"')

    assert versions(other, pattern) == []


def test_ddl_forgets_key_reservations(client: Connection, other: Connection) -> None:
    other.execute("CREATE TABLE sale (id INTEGER PRIMARY KEY AUTOINCREMENT, amount)")
    for _ in range(5):
        client.execute("INSERT INTO sale (amount) VALUES (1) RETURNING id")
        client.commit()
    assert versions(other, "sale#")

    other.execute("DROP TABLE plain")

    assert versions(other, "sale#") == []


@pytest.mark.every_case
@pytest.mark.parametrize("is_analyzed", [False, True], ids=["no statistics", "old statistics"])
def test_pruning_does_not_scan_buckets(other: Connection, is_analyzed: bool) -> None:
    [(ddl,)] = query(other, "SELECT sql FROM sqlite_schema WHERE name = '_pyrqlite_versions'")
    insert = "INSERT INTO _pyrqlite_versions VALUES (?, 1)"
    database = LocalNode(ddl, CREATE).database
    database.executemany(insert, [[""], ["*"], ["schema"], ["watermark"]])
    if is_analyzed:
        database.execute("ANALYZE")
    for prefix in ("stock:", "stock.code:"):
        database.executemany(insert, [[f"{prefix}{bucket}"] for bucket in range(1024)])

    count_step = Mock(return_value=False)
    database.set_progress_handler(count_step, 1)
    database.execute(PRUNE_VERSIONS)

    assert count_step.call_count < 1024
