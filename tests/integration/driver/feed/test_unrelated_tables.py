"""A feed that is up to date survives any number of changes in other tables, and still has no gaps."""

import pytest

from pyrqlite import Connection, PositionLostError
from pyrqlite._database.system_tables import capture_triggers
from tests.integration.driver.feed.consumer import Consumer, begin
from tests.support.plain_http import download, execute_over_http, send_once

BULK = "INSERT INTO busy VALUES " + ", ".join(["(NULL)"] * 45)
WRITE = "INSERT INTO quiet VALUES (NULL)"


@pytest.fixture
def consumer(url: str, connection: Connection, monkeypatch: pytest.MonkeyPatch) -> Consumer:
    """A consumer that has read the table `quiet`. The change log keeps only ten rows."""
    monkeypatch.setattr(capture_triggers, "KEPT_ROWS", 10)
    made = Consumer(connection, ["quiet"])
    begin(
        url, made, *(f"CREATE TABLE {name} (id INTEGER PRIMARY KEY)" for name in ("quiet", "busy"))
    )
    return made


def test_open_feed_and_saved_position_survive_trimming(url: str, consumer: Consumer) -> None:
    feed = consumer.connection.changes(after=consumer.position, tables=["quiet"])
    for key in (1, 2, 3):
        execute_over_http(url, BULK)
        assert consumer.read() == []
        execute_over_http(url, BULK, WRITE)
        assert [next(feed).key, consumer.read(1)[0].key] == [(key,)] * 2


def test_initial_snapshot_survives_trimming(url: str, consumer: Consumer) -> None:
    execute_over_http(url, WRITE, WRITE)
    consumer.position = None
    consumer.read(2)
    execute_over_http(url, BULK)
    assert [change.key for change in consumer.read()] == [(2,)]


@pytest.mark.parametrize("handled", [0, 1])
def test_trimmed_unread_change_raises(url: str, consumer: Consumer, handled: int) -> None:
    execute_over_http(url, WRITE, WRITE, WRITE)
    consumer.read(handled)
    execute_over_http(url, BULK, WRITE)
    with pytest.raises(PositionLostError, match="have expired"):
        consumer.read()


@pytest.mark.parametrize("loses_row", [False, True])
def test_writes_to_other_tables_do_not_hide_a_restore(
    url: str, consumer: Consumer, loses_row: bool
) -> None:
    backup = download(url)
    execute_over_http(url, WRITE if loses_row else "INSERT INTO busy VALUES (NULL), (NULL)")
    consumer.read()
    assert send_once(url, "POST", "/db/load", backup).status == 200
    execute_over_http(url, BULK if loses_row else WRITE, BULK)
    with pytest.raises(PositionLostError):
        consumer.read()
