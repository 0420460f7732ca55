"""The sandbox uses the server's statistics, and a different query plan is not a conflict."""

from collections.abc import Callable
from contextlib import closing

import pytest

from pyrqlite import Connection, SerializationError, sqlite3
from pyrqlite._sql.planner_statistics import Statistics
from tests.support.clients import Connect, query
from tests.support.fake_clock import FakeClock
from tests.support.plain_http import send_once
from tests.support.servers import RunningServer

INVOICES = """
CREATE TABLE invoice (id INTEGER PRIMARY KEY, state TEXT, due INT, reminders INT DEFAULT 0);
CREATE INDEX by_state ON invoice (state);
CREATE INDEX by_due ON invoice (due);
WITH s(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM s WHERE i < 199)
INSERT INTO invoice (id, state, due) SELECT i, iif(i % 2, 'late', 'open'), i % 5 FROM s ORDER BY i;
"""
# Without statistics SQLite uses by_state; with them, by_due.
PAGE = "SELECT id, reminders FROM invoice WHERE state IN ('open', 'late') ORDER BY due LIMIT 25 OFFSET ?"


def check_paging(connection: Connection | sqlite3.Connection, sql: str = PAGE) -> list[int]:
    """Update all invoices page by page, check that each is visited once, and return their order."""
    visited = []
    for start in range(0, 200, 25):
        page = connection.execute(sql, (start,)).fetchall()
        connection.executemany("UPDATE invoice SET reminders = ?2 + 1 WHERE id = ?1", page)
        visited += [key for key, _ in page]
    connection.commit()
    assert sorted(visited) == list(range(200))
    return visited


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
def test_paging_after_analyze(connect: Connect, other: Connection, level: str) -> None:
    other.executescript(INVOICES)
    connection = connect(isolation_level=level)
    before = check_paging(connection)
    other.execute("ANALYZE")
    assert check_paging(connection) != before
    assert check_paging(connection) != before  # with a pooled sandbox


@pytest.mark.parametrize(
    "sql",
    [
        PAGE.replace("reminders", "same(reminders)"),
        PAGE.replace("WHERE", "WHERE same(1) AND"),
        PAGE.replace("WHERE", "WHERE id NOT IN (SELECT id FROM paid) AND"),
    ],
    ids=["function in result", "function in condition", "temp table"],
)
def test_paging_with_client_objects(server: RunningServer, other: Connection, sql: str) -> None:
    other.executescript(f"{INVOICES} ANALYZE")
    expected = [key for key, _ in query(other, PAGE.replace("25 OFFSET ?", "200"))]
    with closing(sqlite3.connect(server.url)) as connection:
        connection.create_function("same", 1, lambda value: value)
        connection.execute("CREATE TEMP TABLE paid (id INTEGER PRIMARY KEY)")
        connection.execute("INSERT INTO paid SELECT same(-id) FROM invoice WHERE id = 1")
        assert check_paging(connection, sql) == expected


def analyze_in_transaction(connection: Connection) -> None:
    with connection.transaction():
        connection.execute("INSERT INTO plain VALUES (1, 2)")
        connection.execute("ANALYZE")


@pytest.mark.parametrize(
    "analyze",
    [
        lambda db: db.execute("ANALYZE"),
        lambda db: db.executescript("ANALYZE"),
        analyze_in_transaction,
    ],
    ids=["execute", "script", "transaction"],
)
def test_paging_after_second_analyze(
    client: Connection, other: Connection, analyze: Callable[[Connection], object]
) -> None:
    other.executescript(f"ANALYZE; {INVOICES}")
    before = check_paging(client)
    analyze(other)
    assert check_paging(client) != before


def test_first_write_discovers_statistics(
    client: Connection, other: Connection, server: RunningServer
) -> None:
    other.executescript(INVOICES)
    check_paging(client)
    send_once(server.url, "POST", "/db/execute", b'["ANALYZE"]')
    client.execute("UPDATE plain SET x = 1 WHERE y = 2")
    check_paging(client)


def test_statistics_survive_savepoints_and_ddl(client: Connection, other: Connection) -> None:
    other.executescript(f"{INVOICES} ANALYZE")
    expected = other.execute(PAGE, (0,)).fetchall()
    client.execute("BEGIN")
    client.execute("SAVEPOINT s")
    client.execute("DELETE FROM invoice WHERE id = 0")
    client.execute("ROLLBACK TO s")
    client.execute("CREATE TABLE reminder (invoice REFERENCES invoice ON DELETE CASCADE)")
    client.execute("UPDATE invoice SET reminders = 1 WHERE id = 199")
    assert client.execute(PAGE, (0,)).fetchall() == expected
    client.commit()


@pytest.mark.usefixtures("each_age")
@pytest.mark.parametrize(
    "sql",
    [
        "DELETE FROM visit WHERE {}",
        "SELECT * FROM visit WHERE {} ORDER BY at > 5 FOR UPDATE",
        "INSERT INTO plain SELECT member, page FROM visit WHERE {} ORDER BY at > 5",
    ],
)
@pytest.mark.filterwarnings("ignore::pyrqlite.errors.DeterminismWarning")
def test_lone_client_has_no_conflict_about_order(
    connect: Connect, other: Connection, sql: str
) -> None:
    other.executescript("""
        CREATE TABLE visit (member INT, page INT, at INT, PRIMARY KEY (member, page)) WITHOUT ROWID;
        CREATE INDEX by_time ON visit (at)
    """)
    other.executemany(
        "INSERT INTO visit VALUES (?, ?, ?)", [(k * 7 % 31, k, k * 13 % 300) for k in range(300)]
    )
    # SQLite 3.53 and 3.55 return these rows in different orders.
    oldest = "(member, page) IN (SELECT member, page FROM visit ORDER BY at, member, page LIMIT 20)"
    connection = connect(isolation_level="READ COMMITTED")
    connection.execute("UPDATE visit SET at = 500 WHERE member = 7 AND page = 1")
    assert connection.execute(sql.format(oldest)).rowcount == 20
    connection.commit()
    assert query(other, "SELECT max(at) FROM visit") == [(500,)]


def test_retry_succeeds_although_plans_differ(
    connect: Connect, other: Connection, monkeypatch: pytest.MonkeyPatch, fake_clock: FakeClock
) -> None:
    def remind(connection: Connection) -> None:
        connection.execute("UPDATE invoice SET reminders = reminders + 1")
        connection.execute(PAGE, (0,))
        connection.commit()

    # The sandbox then plans without the statistics that the server uses.
    monkeypatch.setattr(Statistics, "inserts", lambda *_, **__: ())
    other.executescript(f"{INVOICES} ANALYZE")
    connection = connect(isolation_level="READ COMMITTED")
    fake_clock.be_slow()
    with pytest.raises(SerializationError):
        remind(connection)
    connection.rollback()
    remind(connection)
    assert query(other, "SELECT sum(reminders) FROM invoice") == [(200,)]
