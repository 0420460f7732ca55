"""A write that passes a stored 'now' to a date function uses the client's clock on all nodes."""

from typing import Any

import pytest

from pyrqlite import Connection
from tests.support.clients import Connect
from tests.support.io_modes import sync_only

io_mode = sync_only  # these tests do not depend on the I/O mode

DAYS = {
    "now": "1970-01-02",
    "NoW\0x": "1970-01-02",
    b"now": "1970-01-02",
    "subsec": "1970-01-02",
    "2020-05-06": "2020-05-06",
    2451545.0: "2000-01-01",
    "no": None,
    None: None,
}


@pytest.fixture(params=[False, True], ids=["transaction", "autocommit"])
def filled_connection(connect: Connect, request: pytest.FixtureRequest) -> Connection:
    connection = connect(autocommit=request.param, clock=lambda: 86_400.0)
    connection.execute("CREATE TABLE event (id INTEGER PRIMARY KEY, at, day)")
    connection.executemany("INSERT INTO event (at) VALUES (?)", [(at,) for at in DAYS])
    connection.commit()
    return connection


@pytest.mark.parametrize("is_many", [False, True])
@pytest.mark.parametrize(
    ("sql", "parameters"),
    [
        ("UPDATE event SET day = date(at)", ()),
        ('UPDATE event SET day = strftime(?, "at")', ("%Y-%m-%d",)),
        ("UPDATE event SET day = date(datetime(event.at))", ()),
        ("UPDATE event SET day = date(coalesce(?, at)) WHERE id > ?", (None, 0)),
        ("UPDATE event SET day = date(coalesce(:a, at)) WHERE id > :b", {"a": None, "b": 0}),
        ("REPLACE INTO event SELECT id, at, date(max(at)) FROM event GROUP BY id ORDER BY id", ()),
    ],
)
def test_stored_now_uses_client_clock(
    filled_connection: Connection, sql: str, parameters: Any, is_many: bool
) -> None:
    if is_many:
        filled_connection.executemany(sql, [parameters])
    else:
        filled_connection.execute(sql, parameters)
    filled_connection.commit()
    assert dict(filled_connection.execute("SELECT at, day FROM event")) == DAYS


def test_index_expressions_and_column_names_are_not_rewritten(
    filled_connection: Connection,
) -> None:
    filled_connection.executescript("CREATE UNIQUE INDEX one_a_day ON event (date(day))")
    cursor = filled_connection.execute(
        "INSERT INTO event (day) VALUES ('2020-05-06') ON CONFLICT (date(day)) DO NOTHING RETURNING time(at)"
    )
    assert cursor.column_names == ("time(at)",)
    filled_connection.commit()


def test_executemany_with_named_parameters_and_clock(filled_connection: Connection) -> None:
    filled_connection.executemany("UPDATE event SET day = date('now') WHERE id = :id", [{"id": 1}])
    filled_connection.executemany(
        "INSERT INTO event VALUES (:id, :at, date())", [{"id": 20, "at": 1}]
    )
    filled_connection.executemany("UPDATE event SET at = :2, day = date() WHERE id = :1", [(2, 3)])
    filled_connection.commit()
    assert filled_connection.execute("SELECT id FROM event WHERE day NOTNULL").fetchall() == [
        (1,),
        (2,),
        (20,),
    ]
