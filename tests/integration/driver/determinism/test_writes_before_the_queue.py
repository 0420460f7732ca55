"""A queue reports no errors, so a write is checked before it is queued, or is sent directly."""

from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite import Connection, DatabaseError, IntegrityError, NotSupportedError, OperationalError
from pyrqlite.hooks.sqlite3_hooks import expect_foreign_key_hook
from rqlite_embedded import EmbeddedServer, Options
from tests.support.clients import (
    Connect,
    connect,  # noqa: F401
    connection_factory,
    other,  # noqa: F401
    query,
    write_by_queue,
)
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.rqlited import User, write_users

io_mode = sync_only


@pytest.fixture
def schema_script() -> str:
    return """
        CREATE TABLE author (id INTEGER PRIMARY KEY, name);
        CREATE TABLE book (author REFERENCES author ON DELETE CASCADE);
        INSERT INTO author VALUES (1, 'Ann');
        INSERT INTO book VALUES (1);
    """


def test_delete_that_would_leave_an_orphan_fails(other: Connection) -> None:  # noqa: F811
    expect_foreign_key_hook(other)
    with pytest.raises(DatabaseError, match="foreign"):
        other.execute("DELETE FROM author", queue=True)

    sent = count_requests(other)
    other.execute("INSERT INTO author VALUES (2, 'Bo')", queue=True)
    assert "queue" in sent.requests[-1].parameters

    write_by_queue(other, "UPDATE author SET name = 'Cy' WHERE id = 2")
    assert query(other, "SELECT name FROM author") == [("Ann",), ("Cy",)]


@pytest.mark.parametrize("queue", [True, False])
def test_null_key_is_checked_after_a_given_key(other: Connection, queue: bool) -> None:  # noqa: F811
    insert = "INSERT INTO author VALUES (?, 'Bo')"
    other.execute(insert, [2**63 - 1])
    write_by_queue(other, insert, [2])

    with pytest.raises(NotSupportedError, match="largest"):
        other.execute(insert, [None], queue=queue)


def test_database_name_is_stored_once(connect: Connect) -> None:  # noqa: F811
    connection = connect(autocommit=True, name="shop")
    write_by_queue(connection, "INSERT INTO book VALUES (1)")

    sent = count_requests(connection)
    write_by_queue(connection, "INSERT INTO book VALUES (1)")
    writes = [request for request in sent.requests if request.path == "/db/execute"]
    assert all("queue" in request.parameters for request in writes)


def test_write_with_for_update_respects_the_database_lock(tmp_path: Path) -> None:
    """With authentication, a queued write is sent directly."""
    users = write_users([User("owner", "secret", ("all",))], tmp_path)
    options = {"user": "owner", "password": "secret", "autocommit": True, "lock_timeout": 0}
    with (
        EmbeddedServer(None, Options(auth=str(users))) as server,
        closing(pyrqlite.connect(server.url, **options)) as holder,
        closing(pyrqlite.connect(server.url, **options)) as worker,
    ):
        holder.executescript(
            "CREATE TABLE job (id INTEGER PRIMARY KEY); INSERT INTO job VALUES (1)"
        )
        holder.execute("BEGIN IMMEDIATE")

        with pytest.raises(OperationalError, match="database is locked"):
            worker.execute(
                "DELETE FROM job WHERE id IN (SELECT id FROM job FOR UPDATE)", queue=True
            )
        holder.rollback()


def test_write_that_uses_no_foreign_key_is_queued(connect: Connect) -> None:  # noqa: F811
    connection = connect(autocommit=True, foreign_keys=True)
    connection.execute("CREATE TABLE visit (page)")
    sent = count_requests(connection)

    write_by_queue(connection, "INSERT INTO visit VALUES ('home')")

    [write] = [each for each in sent.requests if b"INTO visit" in (each.body or b"")]
    assert "queue" in write.parameters


def test_replanned_write_obeys_a_new_foreign_key() -> None:
    """Without `-fk`, the first attempt turns foreign keys off, because the table has none."""
    with EmbeddedServer(None, Options()) as server:
        opened: list[Connection] = []
        open_connection = connection_factory(server.url, opened)
        writer = open_connection(autocommit=True, foreign_keys=True)
        migrator = open_connection(autocommit=True, process=1)
        with closing(writer), closing(migrator):
            writer.executescript(
                "CREATE TABLE author (id INTEGER PRIMARY KEY); CREATE TABLE book (a)"
            )
            writer.execute("INSERT INTO book VALUES (1)")
            migrator.executescript("DROP TABLE book; CREATE TABLE book (a REFERENCES author)")

            with pytest.raises(IntegrityError, match="FOREIGN KEY"):
                writer.execute("INSERT INTO book VALUES (9)", queue=True)
