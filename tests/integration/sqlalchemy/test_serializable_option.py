"""The `sqlite3` interfaces either honour `isolation_level=SERIALIZABLE` or refuse it."""

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from sqlalchemy import Engine, event, exc

import pyrqlite
from pyrqlite import sqlite3
from tests.support.engines import both_engines, with_engine
from tests.support.servers import RunningServer

BOOK = "INSERT INTO booking VALUES (7)"
COUNT = "SELECT count(*) FROM booking"


@pytest.fixture
def rival(server: RunningServer) -> Iterator[pyrqlite.Connection]:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE booking (seat INTEGER)")
        yield connection


@pytest.mark.parametrize(
    ("query", "options"),
    [
        ("?isolation_level=SERIALIZABLE", {}),
        ("?isolation_level=serializable", {"autocommit": True}),
        ("", {"isolation_level": "Serializable"}),
        ("", {"isolation_level": "SERIALIZABLE", "autocommit": -1}),
    ],
)
class TestRefusal:
    @both_engines
    def test_engine(
        self, server: RunningServer, create: Any, query: str, options: dict[str, Any]
    ) -> None:
        cures = r"autocommit=False.*with_for_update.*run_transaction"
        with pytest.raises(exc.ArgumentError, match=cures):
            with_engine(create, f"{server.url}/{query}", Engine.connect, connect_args=options)

    def test_sqlite3(self, server: RunningServer, query: str, options: dict[str, Any]) -> None:
        with pytest.raises(ValueError, match=r"autocommit=False.*BEGIN IMMEDIATE.*run_transaction"):
            sqlite3.connect(f"{server.url}/{query}", **options)


@both_engines
@pytest.mark.parametrize("was_autocommit", [False, True])
def test_engine_without_autocommit_validates_reads(
    server: RunningServer, rival: pyrqlite.Connection, create: Any, was_autocommit: bool
) -> None:
    def book(engine: Engine) -> None:
        if was_autocommit:  # the pool then resets the connection's level
            engine.execution_options(isolation_level="AUTOCOMMIT").connect().close()

        with engine.begin() as connection:
            assert connection.exec_driver_sql(COUNT).scalar() == 0
            rival.execute(BOOK)
            connection.exec_driver_sql(BOOK)

    with pytest.raises(exc.OperationalError, match="SerializationError"):
        with_engine(create, f"{server.url}/?isolation_level=SERIALIZABLE&autocommit=false", book)
    assert rival.execute(COUNT).fetchall() == [(1,)]


def test_sqlite3_without_autocommit_validates_reads(
    server: RunningServer, rival: pyrqlite.Connection
) -> None:
    url = f"{server.url}/?isolation_level=SERIALIZABLE"
    with closing(sqlite3.connect(url, autocommit=False)) as connection:
        assert connection.execute(COUNT).fetchall() == [(0,)]
        rival.execute(BOOK)
        with pytest.raises(pyrqlite.SerializationError), connection:
            connection.execute(BOOK)


@both_engines
def test_the_level_of_create_engine_causes_no_conflict(
    server: RunningServer, rival: pyrqlite.Connection, create: Any
) -> None:
    def book(engine: Engine) -> None:
        with engine.begin() as connection:
            connection.exec_driver_sql(COUNT).all()
            rival.execute(BOOK)
            connection.exec_driver_sql(BOOK)

    with_engine(create, server.url, book, isolation_level="SERIALIZABLE")
    assert rival.execute(COUNT).fetchall() == [(2,)]


@both_engines
def test_the_level_of_create_engine_keeps_foreign_keys(fk_server: str, create: Any) -> None:
    def enforce(connection: Any, record: object) -> None:
        connection.cursor().execute("PRAGMA foreign_keys = ON")

    def add_orphan(engine: Engine) -> None:
        event.listen(engine, "connect", enforce)
        with engine.begin() as connection:
            connection.exec_driver_sql("CREATE TABLE seat (id INTEGER PRIMARY KEY)")
            connection.exec_driver_sql("CREATE TABLE booking (seat INTEGER REFERENCES seat)")
            connection.exec_driver_sql(BOOK)

    with pytest.raises(exc.IntegrityError):
        with_engine(create, fk_server, add_orphan, isolation_level="SERIALIZABLE")
