"""Exclusive mode and a page quota add requests only to the statements that need them."""

import pytest

from pyrqlite import OperationalError
from tests.support.io_modes import sync_only
from tests.support.meter import measure

io_mode = sync_only
pytestmark = pytest.mark.usefixtures("fake_clock")

EXCLUSIVE = "PRAGMA locking_mode = EXCLUSIVE"
UPDATE = "UPDATE t SET a = 1 WHERE id = 1"


def test_exclusive_lock_is_taken_by_the_first_write_that_changes_something(client, connect):
    second = connect(lock_timeout=0)
    for connection in (client, second):
        connection.execute(EXCLUSIVE)

    client.execute("CREATE TABLE IF NOT EXISTS t (x)")
    client.execute(UPDATE)
    client.commit()
    with pytest.raises(OperationalError, match="database is locked"):
        second.execute(UPDATE)

    client.execute(UPDATE)
    assert measure(lambda: client.execute(UPDATE)).requests == []


def test_quota_is_not_checked_without_writes(client):
    client.execute("PRAGMA max_page_count = 1000")
    client.execute("SELECT * FROM t")
    assert measure(client.commit).requests == []
