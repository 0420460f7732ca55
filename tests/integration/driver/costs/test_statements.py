"""Small transactions, and loops without an ORM."""

import random
import uuid
from collections.abc import Iterator
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection
from tests.support import catalog
from tests.support.meter import assert_linear, measure


@pytest.fixture
def connection(url: str) -> Iterator[Connection]:
    with closing(pyrqlite.connect(url)) as opened:
        yield opened


@pytest.mark.usefixtures("short_transactions")
@pytest.mark.parametrize("columns", ["id, stock", "id, stock, name, data, created, maker_id"])
@pytest.mark.parametrize("by", ["id", "name"])
@pytest.mark.parametrize("table", ["article", "document"])
def test_get_change_commit_is_two_requests(
    url: str, connection: Connection, table: str, by: str, columns: str
) -> None:
    catalog.create(url, table, 10, is_deferred=False)

    def change(n: int) -> None:
        values = {"id": n if table == "article" else uuid.UUID(int=n).hex, "name": f"old {n}"}
        [(key, stock, *_)] = connection.execute(
            f"SELECT {columns} FROM {table} WHERE {by} = ?", (values[by],)
        )
        connection.execute(f"UPDATE {table} SET stock = ? WHERE id = ?", (stock + 1, key))
        connection.commit()

    change(1)
    assert len(measure(lambda: change(2)).requests) == 2
    assert catalog.count_changes(url, table, 10) == 2


@pytest.mark.parametrize("counted", [1, 2], ids=["another_row", "its_row"])
def test_a_blob_is_sent_once(connection: Connection, counted: int) -> None:
    blob = random.Random(0).randbytes(10_000_000)
    with connection:
        connection.execute(
            "CREATE TABLE file (id INTEGER PRIMARY KEY, n INT CHECK (n >= 0), body BLOB)"
        )
        connection.execute("INSERT INTO file VALUES (1, 0, NULL)")

    def store() -> None:
        with connection:
            connection.execute("INSERT INTO file VALUES (2, 0, ?)", (blob,))
            for _ in range(10):
                connection.execute("UPDATE file SET n = n + 1 WHERE id = ?", (counted,))

    assert measure(store).bytes < 2.1 * len(blob)  # blobs are sent in hexadecimal
    assert list(connection.execute("SELECT sum(n), sum(length(body)) FROM file")) == [
        (10, len(blob))
    ]


def test_a_blob_that_replaces_another_is_sent_once(connection: Connection) -> None:
    blob = random.Random(0).randbytes(2_000_000)
    with connection:
        connection.execute("CREATE TABLE file (id INTEGER PRIMARY KEY, n INT, body BLOB)")
        connection.execute("INSERT INTO file VALUES (1, 0, ?)", (blob[::-1],))

    def store() -> None:
        with connection:
            connection.execute("UPDATE file SET body = ? WHERE id = 1", (blob,))
            for _ in range(10):
                connection.execute("UPDATE file SET n = n + 1 WHERE id = 1")

    assert sum(request.sent_bytes for request in measure(store).requests) < 2.1 * len(blob)
    assert list(connection.execute("SELECT n, body FROM file")) == [(10, blob)]


@pytest.mark.parametrize("options", ["", "WITHOUT ROWID"])
def test_a_loop_over_composite_keys(connection: Connection, options: str) -> None:
    with connection:
        connection.execute(f"CREATE TABLE cell (a INT, b INT, n INT, PRIMARY KEY (a, b)) {options}")
        connection.executemany(
            "INSERT INTO cell VALUES (1, ?, 0)", [(n,) for n in range(catalog.ROWS)]
        )

    def loop(numbers: range) -> None:
        with connection:
            for n in numbers:
                assert (
                    connection.execute(
                        "UPDATE cell SET n = n + 1 WHERE a = 1 AND b = ?", (n,)
                    ).rowcount
                    == 1
                )

    assert_linear(loop, 80, reserves_keys=False)


def test_a_savepoint_without_writes_is_undone_at_no_cost(connection: Connection) -> None:
    with connection:
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, n INT CHECK (n > 0))")

    def loop(numbers: range) -> None:
        with connection:
            for n in numbers:
                connection.execute("INSERT INTO t (n) VALUES (?)", (n,))
                with pytest.raises(pyrqlite.IntegrityError), connection.transaction():
                    connection.execute("INSERT INTO t (n) VALUES (?)", (-n,))

    assert_linear(loop, 400, reserves_keys=True)


def test_schema_reload_after_own_ddl_needs_no_raft_entry(connection: Connection) -> None:
    def migrate(name: str) -> None:
        connection.execute(f"CREATE TABLE {name} (a)")
        connection.commit()

    migrate("first")
    migrate("second")
    assert measure(lambda: migrate("third")).entries == 1
    assert connection.execute("SELECT * FROM third").fetchall() == []
