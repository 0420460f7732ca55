"""A series of `PRAGMA foreign_key_check(table)` takes two dry runs, and each result is SQLite's."""

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing
from typing import Any

import pytest
from django import db
from django.db import transaction

import pyrqlite
from pyrqlite import Connection
from tests.support.django_project.databases import django_at
from tests.support.meter import count_requests, measure

TABLES = [f"Kind {n}" for n in range(20)]
SCHEMA = "".join(
    f"""
    CREATE TABLE "Owner of {name}" (id TEXT PRIMARY KEY);
    INSERT INTO "Owner of {name}" VALUES ('a');
    CREATE TABLE "{name}" (
        id INTEGER PRIMARY KEY, owner TEXT REFERENCES "Owner of {name}" (id) DEFERRABLE INITIALLY DEFERRED
    );
    """
    for name in TABLES
)
ORPHAN = """INSERT INTO "Kind 7" VALUES (2, 'b')"""


@pytest.fixture
def other(connection: Connection) -> Connection:
    connection.executescript(SCHEMA)
    return connection


@pytest.fixture
def client(url: str, other: Connection) -> Iterator[Connection]:
    with closing(pyrqlite.connect(url)) as connection:
        yield connection
        connection.rollback()


def fill(connection: Any) -> None:
    for name in TABLES:
        connection.execute(f"""INSERT INTO "{name}" VALUES (1, 'a')""")


def check(connection: Any, tables: Iterable[str]) -> list[Any]:
    return [
        row for name in tables for row in connection.execute(f"PRAGMA foreign_key_check('{name}')")
    ]


def load(*statements: str) -> None:
    """Do what Django's `loaddata` does."""
    with transaction.atomic(), db.connection.cursor() as cursor:
        fill(cursor)
        for statement in statements:
            cursor.execute(statement)
        db.connection.check_constraints(TABLES)


@pytest.mark.usefixtures("other")
def test_django_loaddata(url: str) -> None:
    with django_at(url):
        with pytest.raises(db.IntegrityError, match="'Kind 7' with primary key '2' has an invalid"):
            load(ORPHAN)
        assert measure(load).entries <= 5  # including the database lock


def test_results_follow_writes_and_savepoints(client: Connection) -> None:
    def program(connection: Any) -> Iterator[list[Any]]:
        fill(connection)
        for place, statement in enumerate(["SAVEPOINT s", ORPHAN, "ROLLBACK TO s", ORPHAN]):
            yield check(connection, TABLES[place : place + 2])
            connection.execute(statement)
            yield check(connection, ["KIND 7", *TABLES])
            connection.execute("SAVEPOINT next")

    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.executescript(SCHEMA)
        assert list(program(client)) == list(program(oracle))


def test_a_single_check_scans_no_other_table(client: Connection) -> None:
    fill(client)
    sent = count_requests(client)
    check(client, TABLES[:1])
    assert sum(str(request.body).count("foreign_key_check") for request in sent.requests) == 1


def test_an_error_belongs_to_its_own_table(client: Connection, other: Connection) -> None:
    other.execute('CREATE TABLE broken (owner REFERENCES "Kind 0" (owner), note)')
    fill(client)
    client.execute("UPDATE broken SET note = 1")
    client.execute(ORPHAN)
    assert check(client, TABLES) == [("Kind 7", 2, "Owner of Kind 7", 0)]
    with pytest.raises(pyrqlite.DatabaseError, match="foreign key mismatch"):
        check(client, ["broken"])


@pytest.mark.usefixtures("short_transactions")
def test_change_after_dry_run_conflicts(client: Connection, other: Connection) -> None:
    fill(client)
    client.execute(ORPHAN)
    check(client, TABLES[:2])
    other.execute("""INSERT INTO "Owner of Kind 7" VALUES ('b')""")
    assert len(check(client, ["Kind 7"])) == 1
    with pytest.raises(pyrqlite.SerializationError, match="foreign_key_check"):
        client.commit()


def test_unused_result_does_not_conflict(client: Connection, other: Connection) -> None:
    fill(client)
    client.execute(ORPHAN)
    check(client, TABLES[:2])
    other.execute("""INSERT INTO "Owner of Kind 7" VALUES ('b')""")
    client.commit()
