"""An IN list fetches only its own rows, and does not scan the table for each value."""

import pytest

from pyrqlite import Connection, SerializationError
from pyrqlite._sandbox import loaded_predicates
from tests.integration.driver.with_replica import nodes_only
from tests.support.clients import Connect, query
from tests.support.fake_clock import FakeClock
from tests.support.meter import count_requests
from tests.support.plain_http import post
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import Mirrored, fill, marks

TABLE = "CREATE TABLE parcel (id INTEGER PRIMARY KEY, code INT, shop INT, n INT);"
PARCELS = TABLE + fill("parcel", 600, "i, i, i % 2, 0")
INDEX = "CREATE INDEX codes ON parcel (code)"
LONG = 120


@pytest.fixture(autouse=True)
def _few_predicates(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loaded_predicates, "_MAX_PREDICATES", LONG - 1)


@pytest.mark.parametrize(
    "index",
    [
        "",
        "CREATE INDEX shops ON parcel (shop)",
        "CREATE INDEX second ON parcel (n, code)",
        "CREATE INDEX folded ON parcel (code COLLATE NOCASE)",
        "CREATE INDEX late ON parcel (code) WHERE n > 5",
    ],
)
def test_list_without_a_usable_index_is_one_fetch(both: Mirrored, index: str) -> None:
    both.begin(PARCELS + index)
    both.run(f"UPDATE parcel SET n = 1 WHERE shop = 1 AND code IN {marks(50)}", *range(50))
    both.run("SELECT * FROM parcel WHERE shop = 1 AND code IN (2, 3)")

    assert both.fetched == [25]
    assert both.dry_runs == 0


def test_long_list_fetches_only_its_rows(both: Mirrored) -> None:
    both.begin(PARCELS + INDEX)
    codes = range(1, LONG + 1)
    both.run(f"UPDATE parcel SET n = 1 WHERE code IN {marks(LONG)}", *codes)
    join = "SELECT a.id, b.n FROM parcel a JOIN parcel b ON b.id = a.n"
    both.run(f"{join} WHERE a.code IN {marks(LONG)}", *codes)
    both.run(f"DELETE FROM parcel WHERE id IN {marks(20)}", *codes[:20])

    assert both.fetched == [LONG]
    assert both.dry_runs == 0


@pytest.mark.parametrize("padding", [20, LONG])
def test_values_compare_as_in_sqlite(both: Mirrored, padding: int) -> None:
    kinds = ["", "INT", "TEXT", "REAL", "NUMERIC", "TEXT COLLATE NOCASE", "TEXT COLLATE RTRIM"]
    stored = "(1), (1.0), ('1'), (2), ('02'), ('a'), ('A'), ('a '), (x'61'), (''), (NULL), ('[1]')"
    script = ""
    for number, kind in enumerate(kinds):
        script += f"CREATE TABLE t{number} (key INTEGER PRIMARY KEY, value {kind});"
        script += f"INSERT INTO t{number} (value) VALUES {stored}, ({2**53}), ({2**53 + 1});"
    both.begin(script)

    for listed in ([1, "02", "a", None, 2**53 + 1], [b"a", "", "[1]", "1"], [2**53]):
        values = [*listed, *range(100, 100 + padding)]
        for number in range(len(kinds)):
            both.run(
                f"DELETE FROM t{number} WHERE value IN {marks(len(values))} RETURNING *", *values
            )

    assert both.dry_runs == 0


@pytest.mark.parametrize("value", [0.1 + 0.2, float("inf"), "a\0b"])
def test_value_that_json_cannot_carry(both: Mirrored, value: float | str) -> None:
    both.begin(PARCELS)
    both.run("UPDATE parcel SET code = ? WHERE id = 500", value)
    both.run("COMMIT")

    both.run("BEGIN")
    both.run(f"DELETE FROM parcel WHERE code IN {marks(21)} RETURNING id", value, *range(20))


@nodes_only
def test_key_that_a_list_found_free_is_watched(client: Connection, other: Connection) -> None:
    other.executescript(f"""
        {TABLE} {fill("parcel", 30, "i, 1, i, 0")}
        CREATE UNIQUE INDEX once ON parcel (shop, code);
        CREATE TABLE label (shop, code);
        CREATE TABLE scan (id INTEGER PRIMARY KEY);
        CREATE TRIGGER mark AFTER INSERT ON scan BEGIN
            UPDATE parcel SET n = 1 WHERE code IN {tuple(range(20))};
        END
    """)
    client.execute("BEGIN")
    client.execute("INSERT INTO scan VALUES (1)")  # fetches more rows than the list has values
    client.execute("INSERT INTO parcel VALUES (40, 2, 1, 0)")

    other.execute("INSERT INTO parcel VALUES (41, 2, 1, 0)")
    other.execute("INSERT INTO label VALUES (1, 2)")

    with pytest.raises(SerializationError):  # the label belongs to the other client's parcel
        client.execute("SELECT * FROM label")


@nodes_only
def test_batch_with_short_lists_shares_a_statement(client: Connection, other: Connection) -> None:
    other.executescript(PARCELS + INDEX)
    sent = count_requests(client)
    update = "UPDATE parcel SET n = 1 WHERE code = ? AND shop IN (0, 1)"

    assert client.executemany(update, [[code] for code in range(1, 51)]).rowcount == 50
    assert 1 <= sum(str(request.body).count("total(size)") for request in sent.requests) <= 2


def test_common_value_in_a_short_list_is_not_fetched(both: Mirrored) -> None:
    both.begin(PARCELS)
    both.run(f"UPDATE parcel SET n = 1 WHERE n IN {marks(10)}", *range(10))

    assert sum(both.fetched) == 0


@nodes_only
def test_indexed_lists_are_not_refetched_beside_a_writer(both: Mirrored, other: Connection) -> None:
    both.begin(PARCELS + INDEX)
    both.run(f"UPDATE parcel SET n = 1 WHERE code IN {marks(50)}", *range(1, 51))
    other.execute("UPDATE parcel SET n = 2 WHERE id = 7")
    both.run("SELECT id FROM parcel WHERE code IN (7, 99)")
    both.run("COMMIT")

    assert sum(both.fetched) < 60


@pytest.mark.parametrize("length", [20, LONG])
@pytest.mark.parametrize("index", ["", "CREATE INDEX shops ON parcel (shop)"])
def test_only_rows_in_the_list_conflict(
    client: Connection,
    other: Connection,
    server: RunningServer,
    fake_clock: FakeClock,
    length: int,
    index: str,
) -> None:
    other.executescript(TABLE + fill("parcel", 30, "i, 1, 1, 0") + index)
    delete = f"DELETE FROM parcel WHERE shop = 1 AND code IN {tuple(range(length))}"

    client.execute(delete)
    other.execute("INSERT INTO parcel VALUES (40, 2, 1, 0)")
    with pytest.raises(SerializationError):
        client.commit()
    client.rollback()

    client.execute(delete)
    other.execute("INSERT INTO parcel VALUES (41, 9000, 1, 0)")
    client.commit()
    assert query(client, "SELECT id FROM parcel") == [(41,)]
    client.rollback()

    fake_clock.be_slow()  # only a recheck notices another driver's write
    client.execute(delete)
    post(server.url, "/db/execute", ["UPDATE parcel SET code = 3"])
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.parametrize("was_refused", [False, True])
def test_replay_may_merge_more_rows_than_the_limit(
    connect: Connect, other: Connection, was_refused: bool
) -> None:
    other.executescript(TABLE + fill("parcel", 2100, "i, i, i % 32, 0"))
    client = connect(isolation_level="READ COMMITTED")
    client.execute("UPDATE parcel SET n = 1 WHERE id = 1")
    if was_refused:
        client.execute(f"SELECT sum(n) FROM parcel WHERE shop IN {tuple(range(32))}")
    client.execute(f"SELECT sum(n) FROM parcel WHERE shop IN {tuple(range(16))}")
    client.execute(f"UPDATE parcel SET n = n + 1 WHERE shop IN {tuple(range(32))}")

    other.execute("UPDATE parcel SET n = 5 WHERE id = 2")
    client.commit()

    assert query(client, "SELECT sum(n) FROM parcel") == [(2106,)]


def test_list_of_composite_keys(both: Mirrored) -> None:
    table = "CREATE TABLE stock (site TEXT, item INT, n, PRIMARY KEY (site, item));"
    both.begin(table + fill("stock", 600, "i % 2, i, 0"))
    listed = "(site, item) IN (VALUES (?, ?), (?, ?))"
    both.run(f"UPDATE stock SET n = 1 WHERE {listed}", "1", 1, 0, "2")
    both.run(f"SELECT * FROM stock WHERE {listed}", "1", 1, None, 3)

    batch = [(1, 5, "0", "6"), ("1", 7, "1", 8)]
    deleted = both.connection.executemany(f"DELETE FROM stock WHERE {listed}", batch)

    assert deleted.rowcount == 3
    assert both.dry_runs == 0


def test_subquery_in_values_sees_own_writes(both: Mirrored) -> None:
    both.begin(TABLE + fill("parcel", 20, "i, i, 0, 0"))
    both.run("UPDATE parcel SET n = 9 WHERE id = 1")
    both.run("SELECT id FROM parcel WHERE code IN (VALUES ((SELECT n FROM parcel WHERE id = 1)))")


def test_very_long_list_of_pairs_is_not_sent(both: Mirrored) -> None:
    """The server would compile its numbered placeholders in quadratic time."""
    both.begin(TABLE + fill("parcel", 20, "i, i, i + 1, 0"))
    both.run("UPDATE parcel SET n = 9 WHERE id = 2")
    sent = count_requests(both.connection)

    pairs = ", ".join(["(?, ?)"] * 2500)
    both.run(f"SELECT * FROM parcel WHERE (code, shop) IN (VALUES {pairs})", *range(5000))

    assert not any("?5000" in str(request.body) for request in sent.requests)
