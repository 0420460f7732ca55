"""The leader's work for a poll depends neither on earlier writes nor on the length of the log."""

import json
from collections.abc import Sequence
from typing import Any

import pytest

from pyrqlite._database.schema_loader import renewed_schema
from pyrqlite._database.system_tables.capture_triggers import logged_tables
from pyrqlite._feed import log_reader
from pyrqlite._feed.change_stream import FeedPosition
from pyrqlite._transport.sans_io import Request
from tests.integration.driver.feed.consumer import Consumer, begin
from tests.support.meter import count_requests
from tests.support.plain_http import download, execute_over_http
from tests.support.sqlite_oracle import open_serialized

TABLES = [f"CREATE TABLE t{n} (id INTEGER PRIMARY KEY)" for n in range(10)]
WRITES = [f"INSERT INTO t{n} VALUES (NULL)" for n in range(10)]


def statements(request: Request) -> list[list[Any]]:
    return [
        [statement] if isinstance(statement, str) else statement
        for statement in json.loads(request.body or b"")
    ]


def instructions(url: str, request: Request) -> int:
    """Return the number of SQLite VM instructions that a request's queries take."""
    steps: list[None] = []

    def step() -> bool:
        steps.append(None)
        return False

    with open_serialized(download(url)) as database:
        database.execute("SELECT * FROM sqlite_schema").fetchall()
        database.set_progress_handler(step, 1)
        for sql, *values in statements(request):
            database.execute(sql, values).fetchall()
    return len(steps)


def test_statements_per_poll(url: str, consumer: Consumer) -> None:
    begin(url, consumer, *TABLES)
    connection, position = consumer.connection, FeedPosition.parse(consumer.position or "").log
    reader = log_reader.LogReader(
        logged_tables(connection._run(renewed_schema(connection._session)))
    )
    sent = count_requests(connection)

    def poll(writes: Sequence[str] = ()) -> list[int]:
        """Return the number of statements in each request."""
        nonlocal position
        if writes:
            execute_over_http(url, *writes)
        sent.requests.clear()
        page = connection._run(reader.read_page(connection._session, position))
        position = page.position
        assert len(page.changes) == len(writes)
        return [
            len(statements(request)) for request in sent.requests if request.path == "/db/query"
        ]

    assert [poll(), poll(WRITES), poll()] == [[1], [1, 11], [1]]
    assert instructions(url, sent.requests[-1]) < 100
    assert len(sent.requests[-1].body or b"") < 400  # compiling is most of the work
    # Processes that share a replica take turns polling, so another reader may have advanced the position.
    execute_over_http(url, *WRITES)
    consumer.read()
    position = FeedPosition.parse(consumer.position or "").log
    assert poll() == [1]
    reader.expect(["t0"])
    assert [poll(WRITES[:1]), poll()] == [[11], [1]]
    assert [len(poll(WRITES)) for _ in range(4)] == [2, 2, 1, 1]


@pytest.mark.parametrize("names", [None, ["t0"]])
def test_page_cost_for_lagging_reader(
    url: str, consumer: Consumer, names: list[str] | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_reader, "PAGE_ROWS", 5)
    consumer.names = names
    begin(url, consumer, TABLES[0])
    sent, costs = count_requests(consumer.connection), []
    for rows in (5, 5000):
        execute_over_http(url, "INSERT INTO t0 VALUES " + ", ".join(["(NULL)"] * rows))
        consumer.read(5)
        costs.append(instructions(url, sent.requests[-1]))
    assert costs[1] < 1.1 * costs[0]


def test_a_quiet_feed_writes_no_raft_entry(url: str, consumer: Consumer) -> None:
    begin(url, consumer, TABLES[0])
    sent = count_requests(consumer.connection)
    assert consumer.read() == []
    assert set(sent.paths) == {"/db/query"}
    assert "strong" not in [request.parameters.get("level") for request in sent.requests]
