"""SQL that rqlited lacks does not pass on the embedded server."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection, DatabaseError
from rqlite_embedded import EmbeddedServer
from tests.support.clients import query
from tests.support.plain_http import send_once
from tests.support.servers import RunningServer

pytestmark = pytest.mark.every_case


@pytest.fixture
def connection() -> Iterator[Connection]:
    with closing(pyrqlite.connect(":memory:", autocommit=True)) as opened:
        opened.execute("CREATE TABLE invoice (day, terms)")
        opened.execute("INSERT INTO invoice VALUES ('2027-02-10', 'end of month')")
        yield opened


@pytest.mark.parametrize(
    ("sql", "values"),
    [
        ("SELECT date(day, '+1 day', 'End Of Year') FROM invoice", []),
        ("SELECT ?, strftime('%d', coalesce(day, 1), ?) FROM invoice", [1, "weekday -1"]),
        ("UPDATE invoice SET day = date(?2, iif(terms, NULL, ?1))", ["end of month", "2027-01-01"]),
        ("SELECT unixepoch(day, CASE WHEN 1 THEN 'end of ' || 'day' END) FROM invoice", []),
        ("INSERT INTO invoice (terms) VALUES (format('%d: %-5J', 1, 'net'))", []),
        ("SELECT printf(:format, 'net')", {"format": "%j"}),
        ("CREATE VIEW due AS SELECT date(day, 'end of month') FROM invoice", []),
    ],
)
def test_newer_argument_is_an_error(connection: Connection, sql: str, values: list[object]) -> None:
    with pytest.raises(DatabaseError, match="rqlited lacks"):
        connection.execute(sql, values)


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("date(day, 'weekday 1') || 'end of month'", "2027-02-15end of month"),
        ("date(day, CASE terms WHEN 'end of month' THEN '+1 day' END)", "2027-02-11"),
        ("date(day, iif(terms IN ('end of month', ''), '+1 day', ''))", "2027-02-11"),
        ("date(day /* , 'end of month' */, '+1 day')", "2027-02-11"),
        ("strftime('end of %j', day)", "end of 041"),
        ("printf('%%J %s', '%J')", "%J %J"),
    ],
)
def test_similar_text_is_accepted(connection: Connection, expression: str, expected: str) -> None:
    assert query(connection, f"SELECT {expression} FROM invoice") == [(expected,)]


@pytest.mark.parametrize("name", ["of_payer", '"Of Payee"'])
def test_foreign_key_cannot_be_dropped(server: RunningServer, name: str) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.executescript("""
            CREATE TABLE party (id INTEGER PRIMARY KEY);
            CREATE TABLE payment (
                payer CONSTRAINT of_payer REFERENCES party, payee, sum CONSTRAINT paid CHECK (sum),
                CONSTRAINT [of payee] FOREIGN KEY (payee) REFERENCES party
            )
        """)
        connection.execute("ALTER TABLE payment DROP CONSTRAINT paid")

        with pytest.raises(DatabaseError, match="constraint may not be dropped"):
            connection.execute(f"ALTER TABLE main.payment DROP CONSTRAINT {name}")


def test_existing_dump_loads() -> None:
    dump = b"CREATE VIEW due AS SELECT date('2027-02-10', 'end of month')"

    with EmbeddedServer() as server:
        [result] = send_once(server.url, "POST", "/db/load", dump).json["results"]

    assert "error" not in result
