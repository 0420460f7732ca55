"""The class and message of a conflict, including a race for a unique value."""

import pytest

from pyrqlite import (
    Connection,
    IntegrityError,
    OperationalError,
    SerializationError,
    UniqueConflictError,
)
from tests.support.clients import as_another_client, query
from tests.support.io_modes import IOMode

INSERT = "INSERT INTO u (name) VALUES ('ann')"


@pytest.mark.usefixtures("each_age")
@pytest.mark.parametrize(
    "sql",
    [
        INSERT,
        f"{INSERT} RETURNING id",
        "INSERT INTO k VALUES ('a', 1)",
        "INSERT INTO t (id) VALUES (7)",
    ],
)
def test_racing_duplicate_is_an_integrity_error(
    sql: str, client: Connection, other: Connection
) -> None:
    client.execute(sql)
    other.execute(sql)
    with pytest.raises(IntegrityError, match="UNIQUE constraint failed") as raised:
        client.commit()
    assert isinstance(raised.value, SerializationError)
    client.execute("INSERT INTO plain VALUES (1, 2)")  # no other write was lost
    client.commit()


@pytest.mark.parametrize(
    "earlier", ["INSERT INTO plain VALUES (1, 2)", "CREATE TEMP TABLE mine (x)"]
)
def test_ignored_duplicate_cannot_hide_lost_writes(
    earlier: str, client: Connection, other: Connection
) -> None:
    client.execute(earlier)
    client.execute(INSERT)
    other.execute(INSERT)
    for _ in range(2):
        with pytest.raises(UniqueConflictError):
            client.commit()
        with pytest.raises(OperationalError, match="has to be rolled back"):
            client.execute("INSERT INTO plain VALUES (3, 4)")
    client.rollback()
    assert query(client, "SELECT * FROM plain") == []


@pytest.mark.usefixtures("each_age")
@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN"])
@pytest.mark.parametrize("rival_is_early", [True, False])
def test_duplicate_after_a_check(
    begin: str, rival_is_early: bool, client: Connection, other: Connection
) -> None:
    def sign_up() -> None:
        client.execute(begin)
        assert query(client, "SELECT id FROM u WHERE name = 'ann'") == []
        for connection in (other, client) if rival_is_early else (client, other):
            connection.execute(INSERT)
        client.commit()

    with pytest.raises(UniqueConflictError):
        sign_up()


def test_racing_duplicate_is_retried(
    client: Connection, other: Connection, io_mode: IOMode
) -> None:
    def register(connection: Connection) -> str:
        connection.execute("INSERT INTO plain VALUES (1, 2)")
        try:
            connection.execute(INSERT)
        except IntegrityError:
            return "taken"
        as_another_client(other.execute, INSERT)
        return "created"

    assert io_mode.run_transaction(client, register) == "taken"
    assert query(client, "SELECT * FROM plain") == [(1, 2)]


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT n FROM u WHERE name = 'ann' FOR UPDATE",
        "SELECT n FROM u WHERE id = 1 FOR UPDATE",
        "SELECT n FROM u LIMIT 1 FOR UPDATE SKIP LOCKED",
        "INSERT INTO plain SELECT n, random() FROM u",
    ],
)
def test_message_shows_the_applications_sql(
    sql: str, client: Connection, other: Connection
) -> None:
    other.execute(INSERT)
    client.execute(sql)
    client.execute("INSERT INTO k VALUES ('a', 1)")
    other.execute("UPDATE u SET n = 1")
    with pytest.raises(SerializationError) as raised:
        client.commit()
    assert str(raised.value).endswith(f"The statement: {sql}")


@pytest.mark.usefixtures("each_age")
@pytest.mark.parametrize("later", ["COMMIT", "SELECT count(*) FROM u"])
def test_late_duplicate_of_a_savepoint_is_a_plain_conflict(
    later: str, client: Connection, other: Connection
) -> None:
    client.execute("BEGIN")
    with client.transaction():
        client.execute(INSERT)
    client.execute("INSERT INTO k VALUES ('a', 1)")
    other.execute(INSERT)
    with pytest.raises(SerializationError) as raised:
        client.execute(later)
    assert type(raised.value) is SerializationError


def test_savepoint_does_not_affect_other_writes(client: Connection, other: Connection) -> None:
    client.execute(INSERT)
    with client.transaction():
        client.execute("INSERT INTO k VALUES ('a', 1)")
    other.execute(INSERT)
    with pytest.raises(UniqueConflictError):
        client.commit()


@pytest.mark.parametrize("later", ["COMMIT", "SELECT id FROM u WHERE name = 'ann'"])
def test_duplicate_that_a_savepoint_has_handled_is_reported_only_once(
    later: str, client: Connection, other: Connection
) -> None:
    client.execute("INSERT INTO k VALUES ('a', 1)")
    assert query(client, "SELECT id FROM u WHERE name = 'ann'") == []
    other.execute(INSERT)
    with pytest.raises(IntegrityError), client.transaction():
        client.execute(INSERT)
    with pytest.raises(SerializationError) as raised:
        client.execute(later)
    assert type(raised.value) is SerializationError
    with pytest.raises(SerializationError):
        client.commit()
