"""A connection's SQL reads one clock, and a wrong clock does not affect other clients."""

import sqlite3
import time
from contextlib import closing
from typing import Any

import pytest

from pyrqlite import Connection, NotSupportedError
from pyrqlite._database.system_tables.version_table import WATERMARK
from tests.support.clients import Connect, query
from tests.support.fake_clock import YEAR, clock_ahead, date_versions
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests, measure

io_mode = sync_only  # these tests do not depend on the I/O mode

NOW = 1_000_000_000.25
NOW_TEXT = "2001-09-09 01:46:40.250"
SCHEMA = """
    CREATE TABLE job (id INTEGER PRIMARY KEY, at INT, n DEFAULT 0, ended, now);
    INSERT INTO job (id, at, now) VALUES (1, 999999999, '1990-01-01'), (2, 1000000001, 'x');
    CREATE VIEW due AS SELECT id, at FROM job WHERE at <= unixepoch('now');
    CREATE VIEW first_due AS SELECT min(id) FROM due;
    CREATE VIEW lucky AS SELECT id FROM due WHERE random() NOT NULL;
    CREATE VIEW ids AS SELECT id FROM job;
"""
TOUCH = """
    CREATE TRIGGER touch AFTER UPDATE OF n ON job BEGIN
        UPDATE job SET at = unixepoch('subsec') WHERE id = new.id;
    END
"""
BUMP = "UPDATE job SET n = n + 1 WHERE id = ?"


@pytest.fixture(autouse=True)
def jobs(other: Connection) -> None:
    other.executescript(SCHEMA)


@pytest.fixture(
    params=["autocommit", "level none", "transaction", "read committed", "sandbox", "dry run"]
)
def reader(request: pytest.FixtureRequest, connect: Connect) -> Connection:
    """A new process whose clock stands at `NOW`, in each state that runs queries differently."""
    if request.param == "dry run":
        request.getfixturevalue("without_sandbox")

    options: dict[str, Any] = {
        "autocommit": {"autocommit": True},
        "level none": {"autocommit": True, "level": "none"},
        "read committed": {"isolation_level": "READ COMMITTED"},
    }
    connection = connect(process=1, clock=lambda: NOW, **options.get(request.param, {}))
    if request.param in ("sandbox", "dry run"):
        connection.execute("BEGIN IMMEDIATE")
        connection.execute("UPDATE job SET n = 1")
    return connection


@pytest.mark.main
@pytest.mark.parametrize(
    ("sql", "values", "expected"),
    [
        ("SELECT CURRENT_DATE, CURRENT_TIME, unixepoch()", [], [("2001-09-09", "01:46:40", 10**9)]),
        ("SELECT datetime('subsec'), strftime('%Y')", [], [(NOW_TEXT, "2001")]),
        ("SELECT date('NOW', ?), ? LIMIT ?", ["+1 day", 1.5, 1], [("2001-09-10", 1.5)]),
        (
            "SELECT date(?), date(?), ?",
            ["now", "2020-01-01", b"\0"],
            [("2001-09-09", "2020-01-01", b"\0")],
        ),
        ("SELECT date(coalesce(ended, 'now')) FROM job WHERE id = ?", [1], [("2001-09-09",)]),
        ('SELECT date("now")', [], [("2001-09-09",)]),
        ("SELECT * FROM due", [], [(1, 999999999)]),
        ("SELECT count(*) FROM main.DUE WHERE id > ?", [0], [(1,)]),
        ("SELECT * FROM first_due, lucky", [], [(1, 1)]),
        ("WITH c AS (SELECT id FROM due) SELECT id, date() FROM c", [], [(1, "2001-09-09")]),
    ],
)
def test_a_query_reads_the_connections_clock(
    reader: Connection, sql: str, values: list[Any], expected: list[Any]
) -> None:
    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.executescript(SCHEMA)
        names = tuple(column[0] for column in oracle.execute(sql, values).description)

    for _ in range(2):
        cursor = reader.execute(sql, values)
        assert cursor.fetchall() == expected
        assert cursor.column_names == names
    reader.commit()


@pytest.fixture
def stored_now(other: Connection) -> None:
    other.executescript("""
        UPDATE job SET ended = iif(id = 1, 'NOW', '1990-01-01');
        CREATE VIEW ends AS SELECT id, strftime('%Y', ended) AS year FROM job;
    """)


@pytest.mark.parametrize("source", ["(SELECT id, strftime('%Y', ended) AS year FROM job)", "ends"])
def test_a_stored_now_is_the_connections_time(
    stored_now: None, reader: Connection, source: str
) -> None:
    assert query(reader, f"SELECT year FROM {source} ORDER BY id") == [("2001",), ("1990",)]
    reader.commit()


@pytest.mark.usefixtures("stored_now")
def test_a_stored_now_is_guarded_only_while_the_clock_is_wrong(other: Connection) -> None:
    sql = "SELECT unixepoch(ended) FROM job WHERE id = 1"
    other.execute(BUMP, [1])
    sent = count_requests(other)
    [(now,)] = query(other, sql)
    assert not any(b"lower(" in (request.body or b"") for request in sent.requests)

    with clock_ahead(YEAR):
        [(later,)] = query(other, sql)
    assert later >= now + YEAR - 1


def test_a_view_with_an_ambiguous_name_is_refused(reader: Connection) -> None:
    with pytest.raises(NotSupportedError, match=r"view .?due"):
        query(reader, "WITH due AS (SELECT 7 AS id) SELECT main.due.id FROM main.due")


def test_a_column_named_now_stays_a_column(other: Connection) -> None:
    assert query(other, 'SELECT date("now") FROM job') == [("1990-01-01",), (None,)]


@pytest.mark.parametrize("level", [None, "none"])
def test_a_query_follows_other_clients_views(
    connect: Connect, other: Connection, level: str | None
) -> None:
    reader = connect(process=1, autocommit=True, level=level, clock=lambda: NOW)
    assert query(reader, "SELECT at FROM due") == [(999999999,)]

    other.executescript("DROP VIEW due; CREATE VIEW due AS SELECT date() AS day")
    assert query(reader, "SELECT day FROM due") == [("2001-09-09",)]

    other.execute("CREATE VIEW today AS SELECT CURRENT_DATE AS day")
    assert query(reader, "SELECT max(day) FROM today") == [("2001-09-09",)]


@pytest.mark.usefixtures("fake_clock")
@pytest.mark.parametrize("source", ["job", "ids", "due", "job WHERE at < unixepoch()"])
def test_a_query_is_one_request(connect: Connect, source: str) -> None:
    reader = connect(process=1, autocommit=True)
    sql = f"SELECT count(*) FROM {source}"
    reader.execute(sql)

    assert len(measure(lambda: reader.execute(sql)).requests) == 1


@pytest.mark.parametrize("seconds", [-YEAR, -10, 10, 34, YEAR])
def test_queries_and_triggers_agree(connect: Connect, other: Connection, seconds: int) -> None:
    other.execute(TOUCH)
    other.execute(BUMP, [2])
    with clock_ahead(seconds):
        client = connect(process=1, autocommit=True)
        [(before,)] = query(client, "SELECT unixepoch()")
        client.execute(BUMP, [1])
        [(stamp, after)] = query(client, "SELECT at, unixepoch() FROM job WHERE id = 1")

    assert before <= int(stamp) <= after


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE"])
@pytest.mark.parametrize(("first", "second"), [(0, -5), (5, 0), (20, -20)])
def test_times_follow_the_commits(
    connect: Connect, other: Connection, begin: str, first: int, second: int
) -> None:
    other.execute(TOUCH)
    clients = [connect(process=1, autocommit=True), connect(process=2, autocommit=True)]
    for client in clients:
        client.execute(BUMP, [1])

    for key, (client, seconds) in enumerate(zip(clients, [first, second], strict=True), 1):
        with clock_ahead(seconds):
            client.execute(begin)
            client.execute(BUMP, [key])
            client.commit()

    assert query(other, "SELECT id FROM job ORDER BY at, id") == [(1,), (2,)]


def test_a_lock_holder_does_not_go_behind_the_watermark(other: Connection) -> None:
    other.execute(TOUCH)
    other.execute(BUMP, [1])
    other.execute(date_versions(0.3))
    other.execute(
        "UPDATE job SET at = (SELECT n / 1000 / 1e3 FROM _pyrqlite_versions WHERE name = '')"
    )

    other.execute("BEGIN IMMEDIATE")
    other.execute(BUMP, [2])
    other.commit()

    assert query(other, "SELECT id FROM job ORDER BY at, id") == [(1,), (2,)]


@pytest.mark.parametrize("seconds", [10, 34, YEAR])
def test_a_fast_client_does_not_move_the_watermark(
    connect: Connect, other: Connection, seconds: int
) -> None:
    with clock_ahead(seconds):
        connect(process=1, autocommit=True).execute(BUMP, [1])

    [(watermark,)] = query(other, WATERMARK)
    assert watermark / 1e6 < time.time() + 5


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE"])
@pytest.mark.parametrize("seconds", [20, YEAR])
def test_triggers_ignore_a_future_watermark(other: Connection, begin: str, seconds: int) -> None:
    other.execute(TOUCH)
    other.execute(BUMP, [1])
    other.execute(date_versions(seconds))

    other.execute(begin)
    other.execute(BUMP, [1])
    other.commit()

    [(stamp,)] = query(other, "SELECT at FROM job WHERE id = 1")
    assert stamp < time.time() + 5
