"""Many keys share one fetch, and each of them still compares as it does in SQLite."""

import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from typing import Any

import apsw
import pytest
from django.db import transaction

import pyrqlite
from pyrqlite import Connection, SerializationError
from tests.support import catalog
from tests.support.django_project.databases import django_at
from tests.support.meter import Cost, measure

KEYS = 1000
MAX_BYTES = 200_000
FIELDS = ", ".join(f"field_{n} TEXT" for n in range(20))
KINDS: dict[str, Callable[[int], Any]] = {
    "INTEGER": int,
    "TEXT COLLATE NOCASE": lambda n: uuid.uuid5(uuid.NAMESPACE_OID, str(n)).hex,
    "BLOB": lambda n: uuid.uuid5(uuid.NAMESPACE_OID, str(n)).bytes,
}
BY_KEYS = f"WHERE id IN ({', '.join('?' * KEYS)})"


@pytest.fixture
def other(connection: Connection) -> Connection:
    return connection


@pytest.fixture
def client(url: str) -> Iterator[Connection]:
    with closing(pyrqlite.connect(url)) as connection:
        yield connection


def add_customers(other: Connection, kind: str) -> list[Any]:
    keys = list(map(KINDS[kind], range(KEYS)))
    other.execute(f"CREATE TABLE customer (id {kind} PRIMARY KEY, {FIELDS})")
    other.executemany("INSERT INTO customer (id) VALUES (?)", [[key] for key in keys])
    return keys


def measure_committed_write(client: Connection, write: Callable[[], pyrqlite.Cursor]) -> Cost:
    def work() -> None:
        assert write().rowcount == KEYS
        client.commit()

    client.execute("SELECT * FROM customer LIMIT 0")  # loads the schema
    client.rollback()
    return measure(work)


def assert_small(cost: Cost, requests: int) -> None:
    assert cost.entries == 1
    assert len(cost.requests) <= requests
    assert sum(request.sent_bytes for request in cost.requests) <= MAX_BYTES


@pytest.mark.parametrize(
    "kind", [pytest.param(kind, marks=[pytest.mark.slow] * (kind == "BLOB")) for kind in KINDS]
)
def test_delete_by_key_list(client: Connection, other: Connection, kind: str) -> None:
    keys = add_customers(other, kind)
    assert_small(
        measure_committed_write(
            client, lambda: client.execute(f"DELETE FROM customer {BY_KEYS}", keys)
        ),
        3,
    )
    assert other.execute("SELECT count(*) FROM customer").fetchall() == [(0,)]


@pytest.mark.slow
@pytest.mark.parametrize("write", ["DELETE FROM customer", "UPDATE customer SET field_1 = 'x'"])
def test_executemany_by_a_composite_key(client: Connection, other: Connection, write: str) -> None:
    keys = [(n % 7, f"c{n}") for n in range(KEYS)]
    other.execute(f"CREATE TABLE customer (shop INT, id TEXT, {FIELDS}, PRIMARY KEY (shop, id))")
    other.executemany("INSERT INTO customer (shop, id) VALUES (?, ?)", keys)
    text = f"{write} WHERE shop = ? AND id = ?"
    assert_small(measure_committed_write(client, lambda: client.executemany(text, keys)), 3)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_cascading_delete_by_key_list(client: Connection, other: Connection, kind: str) -> None:
    keys = add_customers(other, kind)
    children = "customer_delivery_address", "customer_payment_method"
    for name in children:
        other.executescript(f"""
            CREATE TABLE {name} (
                id INTEGER PRIMARY KEY, customer_id {kind} REFERENCES customer ON DELETE CASCADE, {FIELDS}
            );
            CREATE INDEX {name}_customer ON {name} (customer_id);
            INSERT INTO {name} (customer_id) SELECT id FROM customer ORDER BY rowid;
        """)
    assert_small(
        measure_committed_write(
            client, lambda: client.execute(f"DELETE FROM customer {BY_KEYS}", keys)
        ),
        5,
    )
    [(is_on,)] = other.execute("PRAGMA foreign_keys")
    for name in children:
        assert other.execute(f"SELECT count(*) FROM {name}").fetchall() == [(0 if is_on else KEYS,)]


@pytest.mark.slow
def test_django_queryset(url: str) -> None:
    catalog.create(url, "article", 2 * KEYS)
    with django_at(url, transaction_mode="DEFERRED"):
        articles = catalog.Article.objects.filter(pk__in=range(1, KEYS + 1))
        catalog.Article.objects.filter(pk=2 * KEYS).update(stock=5)  # creates the system tables
        assert_small(measure(transaction.atomic()(articles.delete)), 6)
    assert catalog.count_changes(url, "article", 2 * KEYS) == KEYS


@pytest.mark.usefixtures("short_transactions")
@pytest.mark.parametrize(("gone", "conflicts"), [(599, True), (600, False)])
def test_commit_detects_change_to_one_of_many_rows(
    client: Connection, other: Connection, gone: int, conflicts: bool
) -> None:
    keys = add_customers(other, "INTEGER")[:600]
    client.execute(f"DELETE FROM customer WHERE id IN ({', '.join('?' * len(keys))})", keys)
    other.execute("DELETE FROM customer WHERE id = ?", [gone])
    if conflicts:
        with pytest.raises(SerializationError):
            client.commit()
    else:
        client.commit()
    [(left,)] = other.execute("SELECT count(*) FROM customer")
    assert left == (999 if conflicts else 399)


@pytest.mark.usefixtures("short_transactions")
@pytest.mark.parametrize(
    "write",
    [
        "DELETE FROM customer",
        pytest.param("UPDATE customer SET field_1 = 'x'", marks=pytest.mark.slow),
    ],
)
def test_compacted_write_set_conflicts_with_point_read(
    client: Connection, other: Connection, write: str
) -> None:
    add_customers(other, "INTEGER")
    client.execute("SELECT field_1 FROM customer WHERE id = 7").fetchall()
    client.execute("UPDATE customer SET field_2 = 'y' WHERE id = 999")
    cost = measure(
        lambda: other.execute(f"{write} WHERE id IN ({','.join('?' * 600)})", list(range(600)))
    )
    assert cost.requests[-1].sent_bytes < 8000  # the statement has half of that
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.usefixtures("short_transactions")
@pytest.mark.parametrize(
    ("write", "conflicts"),
    [
        ("DELETE FROM customer WHERE id = 7", True),
        pytest.param("DELETE FROM customer WHERE id = 999", False, marks=pytest.mark.slow),
        pytest.param(
            "UPDATE customer SET field_2 = 'y' WHERE id = 7", False, marks=pytest.mark.slow
        ),
    ],
)
def test_compacted_read_set_checks_row_existence(
    client: Connection, other: Connection, write: str, conflicts: bool
) -> None:
    keys = [[key] for key in add_customers(other, "INTEGER")[:600]]
    client.executemany("UPDATE customer SET field_1 = 'x' WHERE id = ?", keys)
    other.execute(write)
    if conflicts:
        with pytest.raises(SerializationError):
            client.commit()
    else:
        assert measure(client.commit).requests[-1].sent_bytes < 130 * len(keys) + 3000


@pytest.mark.slow
def test_a_read_by_an_index_sends_many_values_once(client: Connection, other: Connection) -> None:
    add_customers(other, "INTEGER")
    other.execute("CREATE INDEX by_field ON customer (field_1)")
    client.execute("SELECT id FROM customer WHERE id = 1")  # loads the schema
    values = list(map(KINDS["TEXT COLLATE NOCASE"], range(KEYS)))
    text = f"SELECT id FROM customer {BY_KEYS.replace('id', 'field_1')}"
    assert measure(lambda: client.execute(text, values)).requests[-1].sent_bytes < 45_000
    other.execute("UPDATE customer SET field_1 = ? WHERE id = 5", values[:1])
    client.execute("DELETE FROM customer WHERE id = 9")
    with pytest.raises(SerializationError):
        client.commit()


STORED: Sequence[Any] = [
    *(1, 2.5, 2**53 + 1, 0.1 + 0.2, float("inf"), "7", "1.0", "a", "B ", "é", "x'00'", "n\0ul"),
    *(b"", b"\0", b"a"),
]
ASKED: Sequence[Any] = [
    *("1", "2.5", 2**53, 7, " 7", "A", "b", "B", "É", "x'00'", "n\0ul", "n", b"", b"\0", None),
]
REALS = [1.0, 0.3, 0.1 + 0.2, float(2**53), float("inf")]


@pytest.mark.parametrize(
    "kind", ["", "INTEGER", "REAL", "TEXT", "TEXT COLLATE NOCASE", "COLLATE RTRIM"]
)
def test_each_key_compares_as_in_sqlite(client: Connection, other: Connection, kind: str) -> None:
    oracle = apsw.Connection(":memory:")
    for database in oracle, other:
        database.execute(f"CREATE TABLE t (id INTEGER PRIMARY KEY, k {kind})")
        database.executemany("INSERT INTO t VALUES (?, ?)", list(enumerate(STORED)))
    values = [[key] for key in (*ASKED, *REALS * ("TEXT" not in kind))]
    # The first condition fetches by column value. The others fetch by a general condition.
    for condition in "k = ?", "(? = k OR id < 0)", "(k IN (?) OR id < 0)":
        write = f"DELETE FROM t WHERE {condition}"
        oracle.execute("BEGIN")
        before = oracle.total_changes()
        oracle.executemany(write, values)
        expected = oracle.total_changes() - before
        oracle.execute("ROLLBACK")

        def delete(write: str = write, expected: int = expected) -> None:
            assert client.executemany(write, values).rowcount == expected > 0

        cost = measure(delete)
        client.rollback()
        assert cost.entries == 0
        assert cost.requests[-1].sent_bytes < 3000


def test_join_looks_up_its_keys_as_one_set(client: Connection, other: Connection) -> None:
    keys = add_customers(other, "INTEGER")
    other.execute("CREATE TABLE sale (id INTEGER PRIMARY KEY, day INTEGER, customer INTEGER)")
    other.execute("CREATE INDEX by_day ON sale (day)")
    other.executemany("INSERT INTO sale VALUES (?1, 1, ?1)", [[key] for key in keys[:300]])
    join = "SELECT count(field_0) FROM sale JOIN customer ON customer.id = customer WHERE day = 1"

    client.execute("UPDATE customer SET field_0 = 'new' WHERE id = 7")
    assert client.execute(join).fetchall() == [(1,)]

    transaction = client._session.transaction
    assert transaction is not None
    assert transaction.workspace is not None
    assert len(transaction.workspace.predicates.entries) < 10

    other.execute("UPDATE customer SET field_0 = 'new' WHERE id = 250")
    with pytest.raises(SerializationError):
        client.commit()
