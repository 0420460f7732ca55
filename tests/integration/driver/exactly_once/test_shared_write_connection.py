"""Requests have the same effect on every server, and store no part of another program's work."""

import json
from contextlib import closing, suppress

import pytest

import pyrqlite
from tests.support.clients import query
from tests.support.meter import count_requests
from tests.support.plain_http import post
from tests.support.rqlited import NodeOptions

SCHEMA = """
    CREATE TABLE account (id INTEGER PRIMARY KEY, owner TEXT, balance INTEGER CHECK (balance >= 0));
    CREATE INDEX by_owner ON account (owner);
    CREATE TABLE payment (account REFERENCES account, amount);
    CREATE VIRTUAL TABLE note USING fts5(body);
    INSERT INTO account VALUES (1, 'ann', 100), (2, 'bob', 100);
"""
BALANCES = "SELECT balance FROM account ORDER BY id"
WITHDRAW = "UPDATE account SET balance = balance - 10 WHERE id = 1"
DEPOSIT = "UPDATE account SET balance = balance + 10 WHERE id = 2"


@pytest.fixture
def url(rqlited_factory):
    """A node on which a transaction can stay open, which the embedded server does not allow."""
    node = rqlited_factory(NodeOptions(foreign_keys=True))
    with closing(pyrqlite.connect(node.url, autocommit=True)) as connection:
        connection.executescript(SCHEMA)
    return node.url


def test_dry_run_does_not_commit_half_a_transaction(url) -> None:
    with closing(pyrqlite.connect(url)) as connection:
        query(connection, BALANCES)
        connection.rollback()
        post(url, "/db/execute", ["BEGIN", WITHDRAW])

        connection.execute("INSERT INTO payment VALUES (1, 5)")
        connection.execute("INSERT INTO note VALUES ('paid')")
        assert query(connection, "SELECT body FROM note('paid')") == [("paid",)]
        connection.rollback()

        post(url, "/db/execute", ["ROLLBACK"])
        assert query(connection, BALANCES) == [(100,), (100,)]


def test_filtered_write_leaves_an_open_transaction_alone(url) -> None:
    clean_up = "DELETE FROM account WHERE owner = 'nobody'"
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.execute(clean_up)
        post(url, "/db/execute", ["BEGIN", WITHDRAW])

        with suppress(pyrqlite.Error):
            connection.execute(clean_up)

        post(url, "/db/execute", [DEPOSIT, "COMMIT"])
        assert query(connection, BALANCES) == [(90,), (110,)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("missing", "sql"),
    [
        ("_pyrqlite_keys", "INSERT INTO account (owner) VALUES ('eve')"),
        ("_pyrqlite_versions", "INSERT INTO account (owner) VALUES ('eve')"),
        ("_pyrqlite_versions", "BEGIN IMMEDIATE"),
    ],
)
def test_request_that_lacks_a_table_stores_nothing(server, missing, sql) -> None:
    with closing(pyrqlite.connect(server.url)) as connection:
        connection.executescript(SCHEMA)
        connection.commit()
        sent = count_requests(connection)
        connection.execute(sql)
        connection.execute(WITHDRAW)
        connection.rollback()
        *_, request = (request for request in sent.requests if request.path == "/db/request")

    post(server.url, "/db/execute", [f"DROP TABLE {missing}"])
    tables = "SELECT name FROM sqlite_schema WHERE name GLOB '_pyrqlite_*' AND type = 'table'"
    [names] = post(server.url, "/db/query", [tables])["results"]
    contents = [f"SELECT * FROM {name}" for [name] in names["values"]]
    before = post(server.url, "/db/query", contents)

    response = post(server.url, "/db/request?transaction", json.loads(request.body))

    assert response["results"][-1]["error"] == f"no such table: {missing}"
    assert post(server.url, "/db/query", contents) == before
