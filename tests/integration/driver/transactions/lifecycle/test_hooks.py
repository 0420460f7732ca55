"""The hooks through which SQLAlchemy, Django and the command inspect and control a connection."""

import asyncio
import logging
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import IntegrityError, SerializationError, aio
from pyrqlite.hooks import (
    connection_hooks,
    lease_hooks,
    migration_hooks,
    sqlite3_hooks,
    transaction_hooks,
)
from tests.support.clients import as_process, query
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.sqlite_oracle import marks

io_mode = sync_only

SCHEMA = """
    CREATE TABLE shop (id INTEGER PRIMARY KEY, name);
    CREATE TABLE clerk (id INTEGER PRIMARY KEY, name);
    CREATE TABLE till (shop REFERENCES shop (id) ON DELETE CASCADE, clerk REFERENCES clerk (id));
    CREATE TABLE shelf (id INTEGER PRIMARY KEY, x, y, UNIQUE (x, y));
    CREATE TABLE box (x, y, FOREIGN KEY (x, y) REFERENCES shelf (x, y));
    CREATE TABLE lost (owner REFERENCES dropped (id) DEFERRABLE INITIALLY DEFERRED);
    CREATE VIRTUAL TABLE words USING fts5(body);
    INSERT INTO shop VALUES (1, 'a');
    INSERT INTO clerk VALUES (1, 'a');
    INSERT INTO till VALUES (1, 1);
"""
RENAME = "UPDATE shop SET name = 'b' WHERE id = 1"
NAME = "SELECT name FROM shop"
TO_SHOP = ("till", "shop", "shop", "id")
TO_CLERK = ("till", "clerk", "clerk", "id")


@pytest.fixture
def schema_script():
    return SCHEMA


def test_foreign_keys_that_writes_could_violate(connect):
    client = connect(foreign_keys=False)
    cases = [
        ([], 0, None),
        ([RENAME], 1, [TO_SHOP]),
        ([RENAME], 2, None),
        (["INSERT INTO till VALUES (1, 1), (1, 1)"], 2, [TO_SHOP, TO_CLERK]),
        (["INSERT INTO box VALUES (NULL, NULL)"], 1, None),
        (["INSERT INTO lost VALUES (NULL)"], 1, None),
        ([RENAME, "INSERT INTO words VALUES ('tea')"], 1, None),
        ([RENAME, "CREATE TABLE more (x)"], 1, None),
    ]
    for statements, min_rows, expected in cases:
        for sql in statements:
            client.execute(sql)

        keys = transaction_hooks.affected_foreign_keys(client, min_rows=min_rows)
        assert (keys and sorted(keys)) == (expected and sorted(expected)), statements
        client.rollback()


def test_forgotten_reads_cause_no_conflict(client, other):
    transaction_hooks.forget_reads(client)
    client.execute(NAME)
    other.execute(RENAME)

    transaction_hooks.forget_reads(client)
    client.execute("DELETE FROM till")
    transaction_hooks.forget_reads(client)
    client.commit()

    assert query(other, "SELECT * FROM till") == []


def test_forgetting_reads_keeps_temporary_rows(client):
    client.execute("CREATE TEMP TABLE cart (item)")
    client.commit()
    client.execute("INSERT INTO cart VALUES (1)")

    transaction_hooks.forget_reads(client)

    assert query(client, "SELECT * FROM cart") == [(1,)]


def test_forgetting_reads_keeps_a_reported_conflict(client, other):
    client.execute("BEGIN")
    client.execute(NAME)
    other.execute(RENAME)
    with pytest.raises(SerializationError):
        client.execute(NAME)

    transaction_hooks.forget_reads(client)

    with pytest.raises(SerializationError):
        client.commit()


def test_block_in_autocommit(client, other):
    with transaction_hooks.in_autocommit(client):
        client.execute(RENAME)
    client.execute("UPDATE shop SET name = 'c'")

    assert query(other, NAME) == [("b",)]


def test_only_tables_count_as_private(client):
    assert not connection_hooks.has_private_tables(client)
    client.create_function("double", 1, lambda n: 2 * n)
    assert not connection_hooks.has_private_tables(client)
    client.execute("CREATE TEMP TABLE cart (item)")
    assert connection_hooks.has_private_tables(client)


def test_provided_function_yields_to_the_applications(client):
    client.create_function("own", 0, lambda: "application")
    for name in ("own", "provided"):
        sqlite3_hooks.provide_function(client, name, 0, lambda: "framework")

    assert query(client, "SELECT own(), provided()") == [("application", "framework")]


def test_recent_response(client):
    client.execute(NAME)
    assert connection_hooks.has_responded_within(client, 3600)
    assert not connection_hooks.has_responded_within(client, -1)


def test_held_log_records_are_emitted_later(client, caplog):
    caplog.set_level(logging.DEBUG, "pyrqlite")
    connection_hooks.hold_log_records(client, True)
    client.execute(NAME)
    assert "/db/query" not in caplog.text

    connection_hooks.hold_log_records(client, False)
    assert "/db/query" in caplog.text


def test_close_soon(server):
    async def open_and_close():
        connection = await aio.connect(server.url)
        connection_hooks.close_soon(connection)
        await asyncio.sleep(0)
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
        return connection

    connection = asyncio.run(open_and_close())
    assert connection.closed
    connection_hooks.close_soon(connection)  # its loop is closed now


def test_failed_lease_write_raises(other):
    with pytest.raises(IntegrityError):
        lease_hooks.write_beside_locks(other, [["INSERT INTO shop VALUES (?, 'b')", 1]], 60)


def test_only_a_sqlite3_connection_hides_internal_tables(client):
    names = "SELECT name FROM sqlite_master"
    assert sqlite3_hooks.without_internal_tables(client, names, ()) == names

    sqlite3_hooks.use_sqlite3_interface(client)
    assert "_pyrqlite" in sqlite3_hooks.without_internal_tables(client, names, ())
    among = f" WHERE name IN {marks(200)}"
    values = ["a"] * 200
    assert "_pyrqlite" in sqlite3_hooks.without_internal_tables(client, names + among, values)
    for sql in (NAME, NAME + among, b"SELECT 1"):
        assert sqlite3_hooks.without_internal_tables(client, sql, values) == sql


def test_reflection_key_changes_with_each_step_of_a_migration(client, other):
    assert migration_hooks.last_migration_step(client) is None
    client.execute(NAME)
    client.execute("CREATE TABLE first (x)")
    assert migration_hooks.last_migration_step(client) is None

    with client.migration():
        first = migration_hooks.last_migration_step(client)
        client.execute("CREATE TABLE second (x)")
        second = migration_hooks.last_migration_step(client)
    assert len({None, first, second}) == 3

    other.execute(RENAME)
    with pytest.raises(SerializationError):
        client.commit()
    assert not migration_hooks.reflects_on_copy(client)


def test_column_names(client):
    client.execute("BEGIN")
    assert migration_hooks.column_names(client, "SHOP") == {"id", "name"}
    assert migration_hooks.column_names(client, "missing") == set()


@pytest.mark.parametrize(
    ("options", "pragma", "tills", "warnings"),
    [
        ({}, "", 1, 1),
        ({}, "PRAGMA foreign_keys = ON", 0, 0),
        ({"foreign_keys": False}, "", 1, 0),
    ],
)
def test_revision_warns_only_of_an_action_that_it_has_skipped(
    fk_server, options, pragma, tills, warnings
):
    warned = []
    with closing(pyrqlite.connect(fk_server, autocommit=True, **options)) as connection:
        connection.executescript(SCHEMA)
        connection.execute(pragma)

        with migration_hooks.revision_statement(connection, lambda: warned.append(True)):
            connection.execute("DELETE FROM shop")

        assert query(connection, "SELECT count(*) FROM till") == [(tills,)]
    assert len(warned) == warnings


def test_only_a_revisions_statement_gets_the_long_timeout(connect):
    client = connect(autocommit=True)
    client.execute(NAME)
    sent = count_requests(client)

    client.execute(NAME)
    with migration_hooks.revision_statement(client, pytest.fail):
        client.execute(NAME)
    client.execute(NAME)
    migration_hooks.set_migration_timeout(client, enabled=True)
    client.execute(NAME)

    usual, in_revision, afterwards, when_set = (request.timeout for request in sent.requests)
    assert usual == afterwards < in_revision == when_set


def test_schema_editing_restores_foreign_keys(fk_server):
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        with migration_hooks.schema_editing(connection):
            connection.execute("PRAGMA foreign_keys = OFF")

        connection.execute("DELETE FROM shop")
        assert query(connection, "SELECT * FROM till") == []


def test_leader_is_unknown_before_the_first_request(server):
    with closing(pyrqlite.connect(server.url, **as_process(1))) as connection:
        assert connection_hooks.leader_address(connection) is None
        connection.execute("SELECT 1")
        assert connection_hooks.leader_address(connection) == server.url


def test_other_transport_always_needs_a_ping(client):
    count_requests(client)
    client.execute(NAME)
    assert not connection_hooks.has_responded_within(client, 3600)
