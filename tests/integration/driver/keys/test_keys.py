"""Generated keys do not collide between clients."""

import pytest

from pyrqlite import Connection, IntegrityError, SerializationError
from tests.integration.driver.with_replica import nodes_only
from tests.support.clients import Connect, query
from tests.support.io_modes import asyncio_is_slow
from tests.support.meter import count_requests

io_mode = asyncio_is_slow
INSERTS = ["INSERT INTO t(a) VALUES (1)", "INSERT INTO t VALUES (NULL, 1, 'x')", "INSERT INTO t DEFAULT VALUES",
           "INSERT INTO t(b, a) VALUES ('x', 1), ('y', 2)"]  # fmt: skip


@pytest.mark.parametrize("sql", INSERTS)
def test_inserts_do_not_conflict(sql: str, connect: Connect, other: Connection) -> None:
    one, another = connect(), connect()
    keys = [connection.execute(sql).lastrowid for connection in (one, another, one)]
    other.execute(sql)
    for connection in (one, another):
        connection.commit()
    rows = sql.count("(") - 1 if "), (" in sql else 1
    assert query(other, "SELECT count(*) FROM t") == [(4 * rows,)]
    for key in keys:
        assert query(other, "SELECT count(*) FROM t WHERE id = ?", key) == [(1,)]


@pytest.mark.parametrize(
    "change", ["DELETE FROM t WHERE a = 7", "DELETE FROM t", "UPDATE t SET b = 'x' WHERE a = 7"]
)
def test_inserts_after_other_writes_do_not_conflict(
    change: str, connect: Connect, other: Connection
) -> None:
    one, another = connect(), connect()
    for connection in (one, another):
        connection.execute(change)
        connection.execute("INSERT INTO t(a) VALUES (1)")
    keys = [query(connection, "SELECT max(id) FROM t") for connection in (one, another)]
    assert keys[0] != keys[1]


def test_none_as_key_generates_a_key(connect: Connect, other: Connection) -> None:
    one, another = connect(), connect()
    keys = [
        connection.execute("INSERT INTO t(id, a) VALUES (?, ?)", (None, 7)).lastrowid
        for connection in (one, another)
    ]
    one.executemany(
        "INSERT INTO t(id, a) VALUES (:id, :a)", [{"id": None, "a": n} for n in range(5)]
    )
    another.commit()
    one.commit()
    assert query(other, "SELECT id FROM t WHERE a = 7 ORDER BY id") == [
        (key,) for key in sorted(key or 0 for key in keys)
    ]
    assert query(other, "SELECT count(*) FROM t") == [(7,)]


@pytest.mark.parametrize("verb", ["INSERT", "INSERT OR IGNORE"])
def test_bulk_insert_avoids_reserved_keys(verb: str, client: Connection, other: Connection) -> None:
    other.execute("CREATE TABLE s (id INTEGER PRIMARY KEY, v UNIQUE)")
    other.execute("INSERT INTO s(v) VALUES (0)")
    key = client.execute("INSERT INTO s(v) VALUES (-1)").lastrowid
    skipped = 1000 if verb == "INSERT OR IGNORE" else 0  # the number of rows in one statement
    rows = [*[0] * skipped, *range(1, 2100)]
    other.executemany(f"{verb} INTO s(v) VALUES (?)", [(row,) for row in rows])
    client.commit()
    assert query(other, "SELECT v FROM s WHERE id = ?", key) == [(-1,)]
    assert query(other, "SELECT count(*) FROM s WHERE v > 0") == [(2099,)]


@pytest.mark.parametrize(("value", "queue"), [("(SELECT ?)", False), ("?", True)])
def test_unpacked_rows_avoid_reserved_keys(
    value: str, queue: bool, client: Connection, other: Connection, has_replica: bool
) -> None:
    client.execute("INSERT INTO t(a) VALUES (0)")
    other.executemany(f"INSERT INTO t(a) VALUES ({value})", [(1,), (2,)], queue=queue)
    if queue:  # an awaited write comes after all queued ones
        other.execute("DELETE FROM t WHERE 0", queue=True, wait=True)
    client.commit()
    free = 33 if has_replica else 2  # with a replica, the first reservation is larger
    assert query(other, "SELECT id, a FROM t") == [(1, 0), (free, 1), (free + 1, 2)]


def test_unpackable_values_avoid_reserved_keys(
    client: Connection, other: Connection, has_replica: bool
) -> None:
    client.execute("INSERT INTO t(a) VALUES (0)")
    values = ["a\0b", b"1", float("inf")]
    other.executemany("INSERT INTO t(a) VALUES (?)", [(value,) for value in values])
    client.commit()
    free = 33 if has_replica else 2  # with a replica, the first reservation is larger
    assert query(other, "SELECT id, a FROM t") == [(1, 0), *enumerate(values, free)]


def test_a_single_client_counts_from_one(client: Connection) -> None:
    assert [client.execute("INSERT INTO t(a) VALUES (1)").lastrowid for _ in range(9)] == list(
        range(1, 10)
    )
    client.commit()


def test_generated_keys_follow_own_explicit_keys(client: Connection, other: Connection) -> None:
    client.execute("INSERT INTO t(id) VALUES (50)")
    assert client.execute("INSERT INTO t(a) VALUES (1)").lastrowid == 51
    client.executemany("INSERT INTO t(id) VALUES (?)", [(70,), (60,)])
    assert query(client, "INSERT INTO t(a) VALUES (1) RETURNING id") == [(71,)]
    client.execute("UPDATE t SET id = 90 WHERE id = 50")
    assert client.execute("INSERT INTO t(a) VALUES (1)").lastrowid == 91
    client.commit()
    assert query(other, "SELECT max(id), count(*) FROM t") == [(91, 6)]


@pytest.mark.parametrize("verb", ["INSERT", "INSERT OR IGNORE", "REPLACE"])
def test_concurrent_explicit_key_conflicts_once(
    verb: str, client: Connection, other: Connection
) -> None:
    key = client.execute(f"{verb} INTO t(a) VALUES (1)").lastrowid
    other.execute("INSERT INTO t(id) VALUES (?)", (key,))
    with pytest.raises(SerializationError) as caught:
        client.commit()
    client.rollback()
    assert ("UNIQUE constraint failed" in str(caught.value)) is (verb == "INSERT")
    client.execute(f"{verb} INTO t(a) VALUES (1)")
    client.commit()
    assert query(other, "SELECT count(*) FROM t") == [(2,)]


@pytest.mark.parametrize("verb", ["INSERT OR IGNORE", "REPLACE"])
def test_a_taken_key_of_a_later_row_is_a_conflict(
    verb: str, client: Connection, other: Connection
) -> None:
    key = client.execute(f"{verb} INTO t(a) VALUES (1), (2), (3)").lastrowid
    other.execute("INSERT INTO t(id, a) VALUES (?, 9)", (key,))
    with pytest.raises(SerializationError):
        client.commit()
    assert query(other, "SELECT id, a FROM t") == [(key, 9)]


@nodes_only
def test_key_that_another_client_computes_conflicts_early(
    client: Connection, other: Connection
) -> None:
    """Otherwise, the new row would appear to have the children of the other client's row."""
    client.execute("BEGIN")
    key = client.execute("INSERT INTO t(a) VALUES (1)").lastrowid

    other.execute("INSERT INTO t(id) SELECT ?", (key,))
    other.execute("INSERT INTO u(name) VALUES (?)", (f"child of {key}",))

    with pytest.raises(SerializationError):
        client.execute("SELECT name FROM u")
    client.rollback()


@pytest.mark.parametrize("autocommit", [False, True])
# The results of these statements cannot be predicted without running them.
@pytest.mark.parametrize(
    "sql", ["INSERT INTO t(a) VALUES (abs(?))", "INSERT OR IGNORE INTO t(a) VALUES (?)"]
)
def test_reserved_keys_used_by_another_client_are_skipped(
    client: Connection, other: Connection, sql: str, autocommit: bool
) -> None:
    """An error would refer to a key that the application never chose."""

    def take_next_keys() -> None:
        [(last,)] = query(other, "SELECT max(id) FROM t")
        other.executemany("INSERT INTO t(id) VALUES (?)", [(last + 1,), (last + 2,)])

    for _ in range(4):  # the last reservation has more keys than are used
        client.execute(sql, (1,))
    client.commit()
    client.autocommit = autocommit
    for rows in (1, 2, 1, 2):
        take_next_keys()
        if rows == 1:
            client.execute(sql, (1,))
        else:
            client.executemany(sql, [(1,), (2,)])
        client.commit()
    assert query(other, "SELECT count(a), count(*) FROM t") == [(10, 18)]


def test_concurrent_row_is_not_mistaken_for_own_insert(
    client: Connection, other: Connection, has_replica: bool
) -> None:
    """SQLite generates this key, and would generate a different key once it is taken."""
    key = client.execute("INSERT INTO t(a) SELECT 1").lastrowid
    other.execute("INSERT INTO t(id, a) VALUES (?, 2)", (key,))
    read = f"SELECT a FROM t WHERE id = {key}"
    if has_replica:
        assert query(client, read) == [(1,)]
    with pytest.raises(SerializationError):
        client.execute("COMMIT" if has_replica else read)
    client.rollback()


def test_application_duplicates_raise_integrity_error(client: Connection) -> None:
    client.execute("INSERT INTO u(name) VALUES ('a')")
    with pytest.raises(IntegrityError, match=r"u\.name"):
        client.execute("INSERT INTO u(name) VALUES ('a')")
    with pytest.raises(IntegrityError, match=r"u\.id"):
        client.execute("INSERT INTO u(id) VALUES (1)")


def test_autoincrement_keys_are_never_reused(connect: Connect, other: Connection) -> None:
    other.execute("CREATE TABLE s (id INTEGER PRIMARY KEY AUTOINCREMENT, a)")
    one, another = connect(), connect()
    assert one.execute("INSERT INTO s(a) VALUES (1)").lastrowid == 1
    assert another.execute("INSERT INTO s(a) VALUES (1)").lastrowid == 2
    other.execute("INSERT INTO s(a) VALUES (2)")
    one.commit()
    another.commit()
    assert query(other, "SELECT id FROM s WHERE a = 2") != [(1,)]
    assert query(other, "SELECT count(DISTINCT id) FROM s") == [(3,)]
    other.execute("DELETE FROM s")
    assert one.execute("INSERT INTO s(a) VALUES (1)").lastrowid not in (1, 2, 4)
    one.commit()


@pytest.mark.parametrize("sql", ["REPLACE INTO u(name) VALUES ('a')", "INSERT OR REPLACE INTO u(name) VALUES ('a')",
                                 "INSERT INTO u(name) VALUES ('a') ON CONFLICT DO UPDATE SET n = 5",
                                 "INSERT INTO u(name) SELECT 'a' WHERE true ON CONFLICT DO NOTHING"])  # fmt: skip
def test_conflict_clause_leaves_other_rows_alone(
    sql: str, client: Connection, other: Connection
) -> None:
    other.execute("INSERT INTO u(id, name) VALUES (5, 'a'), (1, 'first')")
    client.execute("INSERT INTO u(name) VALUES ('b')")
    client.execute(sql)
    client.commit()
    assert query(other, "SELECT count(*) FROM u WHERE name IN ('first', 'b')") == [(2,)]
    assert query(other, "SELECT count(*) FROM u WHERE name = 'a'") == [(1,)]


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT OR IGNORE INTO u(name) VALUES (?)",
        "REPLACE INTO u(name) VALUES (?)",
        "INSERT INTO u(name) VALUES (?) ON CONFLICT (name) DO UPDATE SET n = n + 1",
        "INSERT INTO u(name) VALUES (?) ON CONFLICT (name) DO UPDATE SET n = n + 1 RETURNING id",
    ],
)
def test_concurrent_inserts_with_conflict_clause_all_commit(
    sql: str, connect: Connect, other: Connection
) -> None:
    one, another, third = connect(), connect(), connect()
    third.execute("INSERT INTO u(name) VALUES ('third')")
    for connection, name in ((one, "a"), (another, "b"), (another, "c"), (other, "d")):
        connection.execute(sql, (name,))
    for connection in (another, one, third):
        connection.commit()
    assert query(other, "SELECT count(*) FROM u") == [(5,)]


def test_copied_rows_do_not_conflict_with_inserts(client: Connection, other: Connection) -> None:
    other.execute("INSERT INTO plain VALUES (1, 2), (3, 4)")
    copied = client.execute("INSERT INTO t(a, b) SELECT x, y FROM plain ORDER BY x")
    assert copied.rowcount == 2
    other.execute("INSERT INTO t(a) VALUES (5)")
    client.commit()
    assert query(other, "SELECT a FROM t ORDER BY id") == [(1,), (3,), (5,)]


@pytest.mark.parametrize("body", ["INSERT INTO plain VALUES (new.id, 1)", "UPDATE k SET value = 1"])
def test_inserts_with_triggers_need_no_revalidation(
    body: str, connect: Connect, other: Connection
) -> None:
    other.execute(f"CREATE TRIGGER g AFTER INSERT ON t BEGIN {body}; END")
    one, another = connect(), connect()
    one.execute("INSERT INTO t(a) VALUES (1)")
    one.commit()  # now the driver's tables are there
    for connection in (one, another):
        connection.execute("INSERT INTO t(a) VALUES (1)")
    another.commit()
    transport = count_requests(one)
    one.commit()
    assert transport.paths == ["/db/execute"]
    assert query(other, "SELECT count(*) FROM t") == [(3,)]


@pytest.mark.parametrize("shown", ["rowid", "x, plain.oid AS number"])
def test_returned_rowid_is_validated(shown: str, client: Connection, other: Connection) -> None:
    query(client, f"INSERT INTO plain VALUES (1, 2) RETURNING {shown}")
    other.execute("INSERT INTO plain VALUES (3, 4)")
    with pytest.raises(SerializationError):
        client.commit()


def test_recreated_table_restarts_keys(client: Connection, other: Connection) -> None:
    assert client.execute("INSERT INTO t(a) VALUES (1)").lastrowid == 1
    client.commit()
    other.execute("DROP TABLE t")
    other.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a)")
    assert client.execute("INSERT INTO t(a) VALUES (1)").lastrowid == 1
    client.commit()


def test_trigger_that_inserts_into_same_table(client: Connection, other: Connection) -> None:
    other.execute(
        "CREATE TRIGGER twice AFTER INSERT ON t WHEN new.b IS NULL BEGIN INSERT INTO t(b) VALUES ('x'); END"
    )
    client.execute("INSERT INTO t(a) VALUES (1), (2)")
    client.execute("INSERT INTO t(a) VALUES (3)")
    client.commit()
    assert query(other, "SELECT count(*) FROM t") == [(6,)]


@pytest.mark.every_case
@pytest.mark.parametrize("option", ["", "AUTOINCREMENT"])
def test_rolled_back_key_does_not_move_later_keys(option: str, client: Connection) -> None:
    client.executescript(f"CREATE TABLE item (id INTEGER PRIMARY KEY {option})")
    insert = "INSERT INTO item DEFAULT VALUES"

    client.execute("INSERT INTO item VALUES (?)", [2**60])
    assert [client.execute(insert).lastrowid for _ in "ab"] == [2**60 + 1, 2**60 + 2]
    client.rollback()

    assert client.execute(insert).lastrowid in range(1, 2000)
    client.commit()
