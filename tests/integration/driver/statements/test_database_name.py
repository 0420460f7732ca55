"""A cluster has a single database, which cannot be used under two different names."""

import io
from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest
from sqlalchemy import create_engine, exc, inspect

import pyrqlite
from pyrqlite import Connection, ProgrammingError
from tests.support.clients import Connect, query, write_by_queue
from tests.support.io_modes import asyncio_is_slow
from tests.support.meter import count_requests
from tests.support.servers import RunningServer

io_mode = asyncio_is_slow
INSERT = "INSERT INTO plain VALUES (1, 1)"
REFUSED = "has the name 'app', not 'test'; nothing was applied"
WRITES: dict[str, Callable[[Connection], Any]] = {
    "insert": lambda connection: connection.execute(INSERT),
    "returning": lambda connection: connection.execute(f"{INSERT} RETURNING x"),
    "many": lambda connection: connection.executemany(
        "INSERT INTO plain VALUES (?, 1)", [(1,), (2,)]
    ),
    "drop": lambda connection: connection.execute("DROP TABLE plain"),
    "script": lambda connection: connection.executescript("DELETE FROM plain; DROP TABLE t"),
    "transaction": lambda connection: [
        connection.execute(sql) for sql in ("BEGIN", INSERT, "COMMIT")
    ],
    "queue": lambda connection: write_by_queue(connection, INSERT),
    "keys off": lambda connection: [
        connection.execute(sql) for sql in ("PRAGMA foreign_keys = OFF", INSERT)
    ],
}


@pytest.fixture(autouse=True)
def no_trusted_names(server: RunningServer) -> None:
    """Clear the cached database names, which a connection left open by another test would keep."""
    with closing(pyrqlite.connect(server.url)) as connection:
        connection._session.database.checked_names.clear()
        connection._session.database.recorded_names.clear()


@pytest.mark.parametrize("exactly_once", [False, True])
@pytest.mark.parametrize("way", WRITES)
def test_only_one_name_wins(way: str, exactly_once: bool, connect: Connect) -> None:
    app = connect(autocommit=True, name="app")
    test = connect(autocommit=True, name="test", exactly_once=exactly_once)
    assert query(app, "SELECT * FROM plain") == query(test, "SELECT * FROM plain") == []
    app.execute(INSERT)  # both have seen a database without a name
    with pytest.raises(ProgrammingError, match=REFUSED):
        WRITES[way](test)
    assert query(app, "SELECT * FROM plain") == [(1, 1)]
    assert query(app, "SELECT * FROM t") == []


@pytest.mark.parametrize("way", WRITES)
def test_each_write_records_the_name(way: str, connect: Connect, other: Connection) -> None:
    WRITES[way](connect(autocommit=True, name="app"))
    with pytest.raises(ProgrammingError, match=REFUSED):
        connect(name="test").execute("SELECT 1")
    other.execute("INSERT INTO u (name) VALUES ('without a name')")


def test_load_forgets_the_name(connect: Connect) -> None:
    app, test = (connect(autocommit=True, name=name) for name in ("app", "test"))
    app.execute(INSERT)
    backup = io.BytesIO()
    app.admin.backup(backup)
    with pytest.raises(ProgrammingError, match=REFUSED):
        test.admin.load(io.BytesIO(backup.getvalue()))
    app.admin.load(io.BytesIO(backup.getvalue()))
    test.execute(INSERT)
    with pytest.raises(ProgrammingError, match="has the name 'test', not 'app'"):
        app.execute(INSERT)


def test_a_name_costs_no_request_for_each_statement(connect: Connect) -> None:
    app = connect(autocommit=True, name="app")
    sent = count_requests(app)
    for _ in range(3):  # the first rounds load the schema
        sent.requests.clear()
        app.execute(INSERT)
        app.execute("SELECT * FROM plain")
    assert sent.paths == ["/db/execute", "/db/query"]


@pytest.mark.parametrize("scheme", ["rqlite", "sqlite+rqlite"])
def test_name_in_sqlalchemy_url(scheme: str, server: RunningServer) -> None:
    address = server.url.replace("http", scheme)
    app, test = (create_engine(f"{address}/{name}") for name in ("app", "test"))
    with app.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE sale (id INTEGER PRIMARY KEY)")
    with pytest.raises(exc.ProgrammingError, match=REFUSED), test.begin() as connection:
        connection.exec_driver_sql("DROP TABLE sale")
    assert inspect(app).get_table_names() == ["sale"]
    app.dispose()
    test.dispose()
