"""Generated keys increase over time and cost few Raft entries."""

import random
import sqlite3
from contextlib import closing, suppress

import pytest

import pyrqlite.sqlite3
from pyrqlite import Connection, NotSupportedError
from tests.integration.driver.with_replica import replica_is_quick
from tests.support.clients import Connect, query, write_by_queue
from tests.support.io_modes import asyncio_is_slow
from tests.support.meter import count_requests
from tests.support.servers import RunningServer

has_replica = replica_is_quick
io_mode = asyncio_is_slow
ADD = "INSERT INTO outbox (n) VALUES (?)"


@pytest.fixture(params=["", "AUTOINCREMENT"])
def outbox(request: pytest.FixtureRequest, other: Connection) -> str:
    sql = f"CREATE TABLE outbox (id INTEGER PRIMARY KEY {request.param}, n UNIQUE)"
    other.execute(sql)
    return sql


@pytest.fixture
def independent_client(connect: Connect) -> Connection:
    """A client that shares no reserved keys with the others, as if in another process."""
    return connect(process=1)


def add(connection: Connection, n: int) -> int | None:
    key = connection.execute(ADD, (n,)).lastrowid
    connection.commit()
    return key


def test_later_rows_have_larger_keys(
    outbox: str, client: Connection, independent_client: Connection, other: Connection
) -> None:
    writers = random.Random(1).choices([client, independent_client, other], [4, 2, 1], k=40)
    for n, writer in enumerate(writers):
        add(writer, n)
    assert query(other, "SELECT n FROM outbox ORDER BY id") == [(n,) for n in range(40)]


def test_keys_follow_deleted_and_explicit_ones(
    outbox: str,
    client: Connection,
    independent_client: Connection,
    other: Connection,
    has_replica: bool,
) -> None:
    assert [add(client, n) for n in range(4)] == [1, 2, 3, 4]
    other.execute("INSERT INTO outbox (id) VALUES (5)")
    assert add(client, 4) == 6
    free = 33 if has_replica else 8  # with a replica, the first reservation is larger
    assert add(independent_client, 5) == free
    other.execute("DELETE FROM outbox")
    assert add(client, 6) == (65 if has_replica else 9)


@pytest.mark.parametrize("outbox", ["AUTOINCREMENT"], indirect=True)
@pytest.mark.parametrize("condition", ["id = 6", "n IS NULL"])
def test_autoincrement_never_repeats_a_key_that_was_given_and_deleted(
    outbox: str,
    client: Connection,
    independent_client: Connection,
    condition: str,
    has_replica: bool,
) -> None:
    assert [add(client, n) for n in range(4)] == [1, 2, 3, 4]  # 5 to 7 are reserved too
    for sql in "INSERT INTO outbox (id) VALUES (6)", f"DELETE FROM outbox WHERE {condition}":
        independent_client.execute(sql)
        independent_client.commit()
    assert add(client, 4) == (33 if has_replica else 8)


def test_deleting_an_older_row_leaves_no_gap(
    outbox: str, client: Connection, other: Connection
) -> None:
    assert [add(client, n) for n in range(4)] == [1, 2, 3, 4]
    other.execute("DELETE FROM outbox WHERE id = 4")
    assert add(client, 4) == 5


def test_a_single_client_seldom_reserves(
    outbox: str, client: Connection, has_replica: bool
) -> None:
    add(client, 1)
    transport = count_requests(client)
    assert [add(client, n) for n in range(2, 32)] == list(range(2, 32))
    reservations = 0 if has_replica else 4
    assert (
        sum(path in ("/db/execute", "/db/request") for path in transport.paths) == 30 + reservations
    )


@pytest.mark.parametrize("verb", ["INSERT", "INSERT OR IGNORE"])
def test_queued_rows_cannot_fail_on_a_key(
    verb: str, outbox: str, client: Connection, other: Connection
) -> None:
    for n in range(4):
        add(client, n)
    other.execute("INSERT INTO outbox (n) SELECT 4")
    write_by_queue(other, f"{verb} INTO outbox (n) VALUES (5), (6)")
    assert query(other, "SELECT n FROM outbox ORDER BY id") == [(n,) for n in range(7)]


def test_scripts_and_pipelines_avoid_reserved_keys(
    outbox: str, client: Connection, independent_client: Connection, other: Connection
) -> None:
    client.execute(ADD, (0,))
    other.executescript("DELETE FROM plain")
    other.executescript("INSERT INTO outbox (n) VALUES (1), (2)")
    client.execute(ADD, (3,))
    with independent_client.pipeline():
        independent_client.execute(ADD, (4,))
        independent_client.executemany(ADD, [(5,), (6,)])
    independent_client.commit()
    client.commit()
    assert query(other, "SELECT n FROM outbox ORDER BY id") == [(n,) for n in range(7)]


def test_a_script_learns_of_the_first_reservation(
    client: Connection, independent_client: Connection, has_replica: bool
) -> None:
    independent_client.execute("DELETE FROM t")
    independent_client.commit()
    client.execute("INSERT INTO t (a) VALUES (1)")
    independent_client.executescript("INSERT INTO t (a) VALUES (2)")
    client.commit()
    assert query(client, "SELECT id, a FROM t") == [(1, 1), (33 if has_replica else 2, 2)]


def test_triggers_and_upserts_do_not_cause_key_conflicts(
    outbox: str, client: Connection, independent_client: Connection, other: Connection
) -> None:
    other.executescript("""
        CREATE TRIGGER audit AFTER INSERT ON outbox BEGIN INSERT INTO t (a) VALUES (new.id); END;
        CREATE TRIGGER publish AFTER INSERT ON u BEGIN INSERT INTO outbox (n) VALUES (new.name); END;
    """)
    for n, writer in enumerate([client, independent_client] * 2):
        writer.execute(f"{ADD} ON CONFLICT (n) DO UPDATE SET n = -n", (n,))
    independent_client.commit()
    client.commit()
    assert query(other, "SELECT count(*) FROM outbox JOIN t ON a = outbox.id") == [(4,)]


def test_ddl_after_the_first_reservation(client: Connection) -> None:
    client.execute("INSERT INTO t (a) VALUES (1)")
    client.execute("ALTER TABLE t ADD c")
    client.execute("UPDATE t SET c = a")
    client.commit()
    assert query(client, "SELECT id, c FROM t") == [(1, 1)]


@pytest.mark.parametrize("outbox", ["AUTOINCREMENT"], indirect=True)
def test_sqlite_sequence_cannot_be_read_after_uncommitted_insert(
    outbox: str, client: Connection
) -> None:
    add(client, 0)
    client.execute(ADD, (1,))
    with pytest.raises(NotSupportedError, match="lastrowid"):
        query(client, "SELECT seq FROM sqlite_sequence")
    client.commit()
    [(last,)] = query(client, "SELECT seq FROM sqlite_sequence")
    assert add(client, 2) == last + 1


def test_keys_under_database_lock_match_sqlite(outbox: str, server: RunningServer) -> None:
    statements = [
        *["INSERT INTO outbox (n) VALUES (NULL)"] * 6,
        "INSERT INTO outbox (n) VALUES (NULL), (NULL)",
        "INSERT INTO outbox (n) SELECT NULL",
        "INSERT OR IGNORE INTO outbox (n) VALUES (1)",
        "REPLACE INTO outbox (n) VALUES (1)",
        "INSERT INTO outbox (id) VALUES ({last} + 3)",
        "UPDATE outbox SET id = id + 2 WHERE id = {last}",
        "DELETE FROM outbox WHERE id = {last}",
        "DELETE FROM outbox",
        "COMMIT; BEGIN; SAVEPOINT s",
        "ROLLBACK; BEGIN; SAVEPOINT s",
        "ROLLBACK TO s",
    ]
    program = "; ".join(
        ["BEGIN; SAVEPOINT s", *random.Random(1).choices(statements, k=120), "COMMIT"]
    )
    everything = "SELECT * FROM outbox ORDER BY id"
    with (
        closing(sqlite3.connect(":memory:")) as model,
        closing(pyrqlite.sqlite3.connect(server.url)) as driver,
    ):
        model.execute(outbox)
        for template in program.split("; "):
            [(last,)] = model.execute("SELECT coalesce(max(id), 0) FROM outbox")
            sql = template.format(last=last)
            model.execute(sql)
            driver.execute(sql)
            assert driver.execute(everything).fetchall() == model.execute(everything).fetchall(), (
                sql
            )


def test_an_upsert_does_not_update_the_row_that_took_its_key(
    server: RunningServer, other: Connection
) -> None:
    """The key was the next free key when the first INSERT failed."""
    other.execute("INSERT INTO u (name) VALUES ('first')")
    with closing(pyrqlite.sqlite3.connect(server.url)) as one:
        with pytest.raises(pyrqlite.IntegrityError):
            one.execute("INSERT INTO u (name) VALUES ('first')")
        # A queued write ignores the lock.
        write_by_queue(other, "INSERT INTO u (name) VALUES ('other')")
        with suppress(pyrqlite.SerializationError), one:
            one.execute(
                "INSERT INTO u (name) VALUES ('one') ON CONFLICT (id) DO UPDATE SET name = 'lost'"
            )
    assert other.execute("SELECT name FROM u WHERE id = 2").fetchall() == [("other",)]


def test_a_skipped_row_leaves_no_gap_without_reserved_keys(
    connect: Connect, other: Connection, outbox: str
) -> None:
    with connect() as elsewhere:
        elsewhere.execute("INSERT INTO u (name) VALUES ('reserves keys of another table')")
    sql, rows = "INSERT OR IGNORE INTO outbox (n) VALUES (?)", [(1,), (1,), (2,)]
    other.executemany(sql, rows)
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.execute(outbox)
        plain.executemany(sql, rows)
        assert (
            query(other, "SELECT * FROM outbox") == plain.execute("SELECT * FROM outbox").fetchall()
        )


@pytest.mark.parametrize(
    "change",
    [
        "INSERT INTO outbox (id) VALUES (10)",
        "UPDATE outbox SET id = 10",
        "DELETE FROM outbox WHERE id = 1",
    ],
)
def test_next_key_follows_a_change_of_the_largest_key(
    server: RunningServer, outbox: str, change: str
) -> None:
    with (
        closing(sqlite3.connect(":memory:")) as model,
        closing(pyrqlite.sqlite3.connect(server.url)) as driver,
    ):
        model.execute(outbox)
        model.execute(ADD, (1,))
        model.execute(change)
        expected = model.execute(ADD, (2,)).lastrowid

        driver.execute(ADD, (1,))
        driver.execute(change)
        assert driver.execute(ADD, (2,)).lastrowid == expected

        driver.commit()
        assert driver.execute("SELECT id FROM outbox WHERE n = 2").fetchall() == [(expected,)]


@pytest.mark.usefixtures("without_sandbox")
def test_key_shown_by_a_scan_is_the_key_that_is_committed(
    outbox: str, client: Connection, independent_client: Connection
) -> None:
    """A reservation moves the next key without changing any row of the table."""
    add(client, 0)
    with client.pipeline():
        client.execute(ADD, (1,))
    shown = query(client, "SELECT id, n FROM outbox ORDER BY id")

    independent_client.execute(ADD, (2,))
    independent_client.rollback()

    with suppress(pyrqlite.SerializationError):
        client.commit()
        assert query(client, "SELECT id, n FROM outbox ORDER BY id") == shown
