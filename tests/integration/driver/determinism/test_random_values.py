"""Rows never share a random value."""

from collections.abc import Iterator
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection, NotSupportedError
from tests.support.servers import RunningServer

TABLES = """
CREATE TABLE account (tenant, name TEXT, token, PRIMARY KEY (tenant, name));
CREATE TABLE copy (name, token DEFAULT (hex(randomblob(8))));
"""
WRITES = [
    "UPDATE account SET token = hex(randomblob(8))",
    "UPDATE account AS a SET token = hex(randomblob(8)) WHERE a.tenant = 1 OR token IS NULL RETURNING token",
    "INSERT INTO copy (name) SELECT name FROM account ORDER BY name",
    "INSERT INTO copy SELECT DISTINCT tenant, hex(randomblob(8)) FROM account WHERE tenant = 1",
]


@pytest.fixture
def other(server: RunningServer) -> Iterator[Connection]:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.executescript(TABLES)
        yield connection


def add_accounts(connection: Connection, names: str) -> None:
    connection.executemany("INSERT INTO account VALUES (1, ?, NULL)", [(name,) for name in names])


def count_tokens(connection: Connection) -> object:
    query = "SELECT count(token) FROM (SELECT token FROM account UNION SELECT token FROM copy)"
    return connection.execute(query).fetchall()[0][0]


@pytest.mark.parametrize("sql", WRITES)
@pytest.mark.parametrize("mode", ["autocommit", "transaction", "script"])
def test_write_matching_zero_one_or_two_rows(
    server: RunningServer, other: Connection, mode: str, sql: str
) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=mode != "transaction")) as connection:
        run = connection.executescript if mode == "script" else connection.execute
        for count, name in enumerate("ab"):
            run(sql)
            connection.commit()
            assert count_tokens(other) == count
            add_accounts(other, name)
        run(sql)
        connection.commit()
        assert count_tokens(other) == (2 if sql.startswith("UPDATE") else 3)


@pytest.mark.parametrize("autocommit", [True, False])
def test_updates_by_key_get_distinct_values(
    server: RunningServer, other: Connection, autocommit: bool
) -> None:
    add_accounts(other, "abc")
    sql = "UPDATE account SET token = random() WHERE tenant = {} AND name = {}"
    with closing(pyrqlite.connect(server.url, autocommit=autocommit)) as connection:
        [returned] = connection.execute(sql.format("?", "? RETURNING token"), (1, "a")).fetchall()
        connection.executemany(sql.format(":t", ":n"), [{"t": 1, "n": name} for name in "bc"])
        connection.commit()
    assert other.execute("SELECT token FROM account WHERE name = 'a'").fetchone() == returned
    assert count_tokens(other) == 3


@pytest.mark.parametrize("sql", WRITES)
@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
def test_concurrently_added_rows_fail_the_commit(
    server: RunningServer, other: Connection, level: str, sql: str
) -> None:
    with closing(
        pyrqlite.connect(server.url, autocommit=False, isolation_level=level)
    ) as connection:
        connection.execute(sql)
        add_accounts(other, "ab")
        with pytest.raises((pyrqlite.SerializationError, NotSupportedError)):
            connection.commit()
    assert count_tokens(other) == 0


def test_table_created_in_same_transaction(server: RunningServer) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=False)) as connection:
        connection.execute("CREATE TABLE account (tenant, name, token)")
        assert connection.execute(WRITES[0]).rowcount == 0
        add_accounts(connection, "ab")
        with pytest.warns(pyrqlite.errors.DeterminismWarning, match="rowid"):
            connection.execute(WRITES[0])
        assert connection.execute("SELECT count(DISTINCT token) FROM account").fetchall() == [(2,)]
        connection.rollback()


def test_a_queued_write_is_refused(other: Connection) -> None:
    with pytest.raises(NotSupportedError, match="queued"):
        other.execute(WRITES[0], queue=True)
