"""A transaction warns when its buffered writes outgrow one request, or are resent too often."""

import warnings

import pytest

from pyrqlite import PerformanceWarning
from pyrqlite._transaction import dry_run_cost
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


@pytest.mark.parametrize(
    ("sizes", "remedy"),
    [
        ([1, 1], r"use executemany\(\) or a pipeline"),
        ([2, 1], "use a pipeline"),
        ([1, 2], "use a pipeline"),
    ],
)
@pytest.mark.usefixtures("without_sandbox")
def test_warning_about_dry_runs_does_not_advise_what_is_in_use(client, monkeypatch, sizes, remedy):
    monkeypatch.setattr(dry_run_cost, "_MAX_REPEATED", 1)
    monkeypatch.setattr(dry_run_cost, "_MAX_REPETITIONS", 1)
    first, second = ([[n] for n in range(size)] for size in sizes)

    client.executemany("UPDATE t SET a = 1 WHERE id = ?", first)
    with pytest.warns(PerformanceWarning, match=remedy):
        client.executemany("DELETE FROM t WHERE id = ?", second)
