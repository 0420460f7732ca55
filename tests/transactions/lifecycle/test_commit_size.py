"""A transaction warns when its buffered writes outgrow one request."""

import warnings

from pyrqlite import PerformanceWarning
from tests.support.io_modes import sync_only

io_mode = sync_only


def test_warning_comes_once_and_ignores_undone_writes(connect):
    client = connect(max_request_bytes=10_000)

    def warnings_of_insert():
        with warnings.catch_warnings(record=True, action="always") as caught:
            client.execute("INSERT INTO plain VALUES (?, 0)", ["x" * 4000])
        return [warning.category for warning in caught]

    client.execute("SAVEPOINT s")
    assert warnings_of_insert() == warnings_of_insert() == []
    client.execute("ROLLBACK TO s")

    assert [warnings_of_insert() for _ in range(4)] == [[], [], [PerformanceWarning], []]
