"""TestCase's foreign key check gives SQLite's result, without replaying the fixture."""

import sqlite3
import unittest
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import pytest
from django import test
from django.db import DatabaseError, IntegrityError, transaction
from django.test.utils import CaptureQueriesContext
from django.utils.timezone import now

from tests.support.django_project.databases import use
from tests.support.django_project.shop.models import Customer, Order
from tests.support.meter import measure
from tests.support.servers import Server

DEFERRED = "DEFERRABLE INITIALLY DEFERRED"
SCHEMA = f"""
    CREATE TABLE fixture (id INTEGER PRIMARY KEY);
    CREATE TABLE team (code TEXT COLLATE NOCASE PRIMARY KEY, region TEXT UNIQUE);
    CREATE TABLE "Team Player" (
        id INTEGER PRIMARY KEY,
        team INTEGER REFERENCES team (code) {DEFERRED},
        region TEXT COLLATE NOCASE REFERENCES team (region) {DEFERRED}
    );
    CREATE TABLE closure (code TEXT PRIMARY KEY);
    CREATE TRIGGER closes AFTER INSERT ON closure BEGIN DELETE FROM team WHERE code = new.code; END;
    CREATE TABLE seat (line INT, place INT, PRIMARY KEY (line, place));
    CREATE TABLE ticket (id INTEGER PRIMARY KEY, line, place, FOREIGN KEY (line, place) REFERENCES seat {DEFERRED});
    CREATE TABLE post (id INTEGER PRIMARY KEY, parent REFERENCES post (id) {DEFERRED});
    CREATE TABLE album (id INTEGER PRIMARY KEY);
    CREATE TABLE song (id INTEGER PRIMARY KEY, album INT REFERENCES album (id) ON DELETE CASCADE);
    CREATE TABLE vote (id INTEGER PRIMARY KEY, song INT REFERENCES song (id) {DEFERRED});
    INSERT INTO team VALUES ('red', 'north'), ('07', 'south');
    INSERT INTO "Team Player" VALUES (1, 'red', NULL);
    INSERT INTO album VALUES (1);
    INSERT INTO song VALUES (1, 1);
    INSERT INTO vote VALUES (1, 1);
"""
ADD_PLAYER = 'INSERT INTO "Team Player" VALUES '
WRITES = [
    ADD_PLAYER + "(2, NULL, NULL)",
    ADD_PLAYER + "(2, 'RED', 'north')",
    ADD_PLAYER + "(2, 'red', 'NORTH')",
    ADD_PLAYER + "(2, 7, NULL)",
    "DELETE FROM team WHERE code = 'red'",
    "DELETE FROM team WHERE code = '07'",
    "UPDATE team SET code = 'blue' WHERE code = 'red'",
    "REPLACE INTO team VALUES ('blue', 'north')",
    "INSERT INTO closure VALUES ('red')",
    "INSERT INTO ticket VALUES (1, 2, 3)",
    "INSERT INTO post VALUES (1, '1')",
    "INSERT INTO post VALUES (1, 2)",
    "DELETE FROM album",
]


@contextmanager
def inside_test_case(connection: Any) -> Iterator[None]:
    class Case(test.TestCase):
        pass

    Case.setUpClass()
    try:
        for key in range(60):
            connection.cursor().execute("INSERT INTO fixture VALUES (%s)", [key])
        yield
    finally:
        Case.tearDownClass()
        Case.doClassCleanups()


@pytest.fixture
def without_fk(server: Server) -> Iterator[Any]:
    connection = use("default", server.url)
    connection.ensure_connection()
    yield connection
    use("default", ":memory:")


def assert_same_as_sqlite(connection: Any) -> None:
    connection.connection.executescript(SCHEMA)
    for sql in WRITES:
        with closing(sqlite3.connect(":memory:")) as oracle:
            oracle.executescript(f"PRAGMA foreign_keys = ON; {SCHEMA}")
            oracle.execute(sql)
            violation = oracle.execute("PRAGMA foreign_key_check").fetchone()
        with inside_test_case(connection):
            connection.check_constraints()
            with transaction.atomic():
                connection.cursor().execute(sql)
                if violation:
                    with pytest.raises(IntegrityError, match=f"in table '{violation[0]}'"):
                        connection.check_constraints()
                else:
                    connection.check_constraints()
                transaction.set_rollback(True)
            connection.check_constraints()


def test_violations_with_enforced_keys(shop: Any) -> None:
    assert_same_as_sqlite(shop)


def test_checks_can_be_disabled_outside_a_transaction(without_fk: Any) -> None:
    without_fk.connection.executescript(SCHEMA)
    cursor = without_fk.cursor()

    with without_fk.constraint_checks_disabled():
        with without_fk.constraint_checks_disabled():
            cursor.execute("INSERT INTO post VALUES (1, 2)")
        cursor.execute("INSERT INTO post VALUES (2, 3)")
        cursor.execute("INSERT INTO post VALUES (3, NULL)")

    without_fk.check_constraints()
    with pytest.raises(IntegrityError):
        cursor.execute("INSERT INTO post VALUES (4, 5)")
    with transaction.atomic():
        assert not without_fk.disable_constraint_checking()


def test_violations_without_enforced_keys(without_fk: Any) -> None:
    assert_same_as_sqlite(without_fk)


@pytest.mark.parametrize(
    ("sql", "message"),
    [
        ("INSERT INTO post VALUES (1, 2)", "invalid foreign key"),
        ("CREATE TABLE broken (line REFERENCES seat (line))", "foreign key mismatch"),
    ],
)
def test_unwritten_tables_are_checked(without_fk: Any, sql: str, message: str) -> None:
    without_fk.connection.executescript(f"PRAGMA foreign_keys = OFF; {SCHEMA}{sql}")
    without_fk.connection.execute("PRAGMA foreign_keys = ON")
    with inside_test_case(without_fk), pytest.raises(DatabaseError, match=message):
        without_fk.check_constraints()


@pytest.mark.parametrize("batch_size", [1, 1000])
def test_the_fixture_is_not_replayed(shop: Any, batch_size: int) -> None:
    class Case(test.TestCase):
        @classmethod
        def setUpTestData(cls) -> None:
            ada = Customer.objects.create(name="Ada")
            orders = [Order(customer=ada, at=now()) for _ in range(max(batch_size, 60))]
            Order.objects.bulk_create(orders, batch_size)

        def runTest(self) -> None:
            Customer.objects.create(name="Bob").orders.create(at=now())

    def raft_entries(tests: int) -> int:
        result = unittest.TestResult()
        cost = measure(lambda: unittest.TestSuite(Case() for _ in range(tests)).run(result))
        assert (result.errors, result.failures) == ([], [])
        return cost.entries

    assert raft_entries(2) >= raft_entries(10)


def test_keys_that_the_application_has_turned_off_stay_off(shop: Any) -> None:
    with shop.constraint_checks_disabled():
        pass
    shop.cursor().execute("PRAGMA foreign_keys = OFF")

    assert not shop.disable_constraint_checking()
    shop.enable_constraint_checking()

    assert shop.cursor().execute("PRAGMA foreign_keys").fetchone() == (0,)


def test_keys_are_left_alone_in_a_transaction(shop: Any) -> None:
    with transaction.atomic(), CaptureQueriesContext(shop) as queries:
        assert not shop.disable_constraint_checking()

    assert list(queries) == []
