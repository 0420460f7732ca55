"""Change the driver's limits, so that small data takes the paths of a large job, or a check is off."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest import mock

import pytest

from pyrqlite._plan.conflicts import predicate_ranges
from pyrqlite._sandbox import key_sets
from pyrqlite._transaction import dry_run_cost
from pyrqlite._transaction.log import log_entries
from pyrqlite._transaction.log.read_set import ReadSet
from pyrqlite._transaction.log.statement_log import StatementLog
from pyrqlite._transaction.statements import in_sandbox, transaction_write
from pyrqlite._transaction.validation.commit import Committer
from pyrqlite._transaction.workspace import predicate_queries, workspace
from pyrqlite._transaction.workspace.read_dependencies import Dependencies

_TIMEOUTS = {
    "freshness.CLOCK_SECONDS": 1e6,
    "replica_reader._MAX_SECONDS": 1e6,
    "replica_reader._MAX_SECONDS_IN_LOOP": 1e6,
    "replica_reader._PAUSE_SECONDS": 0.0,
    "replica_reads.WAIT_SECONDS": 60.0,
    "readiness._CHECK_SECONDS": 0.005,
    "log_applier.POLL_SECONDS": 1e6,
    "log_applier.RETRY_SECONDS": 0.02,
    "log_applier._FIRST_DELAY_SECONDS": 0.0,
    "log_applier.STABLE_SCHEMA_SECONDS": 0.0,
}


@contextmanager
def large_batches_above(rows: int) -> Iterator[None]:
    """Make a batch of more than `rows` rows count as large, and scale the other limits to match."""
    factor = in_sandbox._MAX_PARAMETER_SETS // rows
    scaled = [
        (in_sandbox, "_MAX_PARAMETER_SETS", 1),
        (transaction_write, "_SLICE", min(2, rows)),
        (key_sets, "MIN_KEYS", 2),
        (predicate_ranges, "MAX_BUCKETS", 2),
        (dry_run_cost, "_REQUEST_COST", 1),
        (log_entries, "_STATEMENT_WORK", 0),
    ]

    with pytest.MonkeyPatch.context() as patch:
        for module, name, minimum in scaled:
            patch.setattr(module, name, max(minimum, getattr(module, name) // factor))
        for module in (in_sandbox, workspace):
            patch.setattr(
                module, "scale_for", lambda cost: predicate_queries.scale_for(cost * factor)
            )
        yield


@contextmanager
def fetch_limits(
    rows: int, request_rows: int = predicate_queries._REQUEST_LIMITS.rows
) -> Iterator[None]:
    """Fetch at most `rows` rows for a predicate, and `request_rows` in a request."""
    with mock.patch.multiple(
        predicate_queries,
        _PREDICATE_LIMITS=predicate_queries._PREDICATE_LIMITS._replace(rows=rows),
        _REQUEST_LIMITS=predicate_queries._REQUEST_LIMITS._replace(rows=request_rows),
    ):
        predicate_queries.limits_for.cache_clear()
        try:
            yield
        finally:
            predicate_queries.limits_for.cache_clear()


@pytest.fixture
def low_fetch_limits(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Fetch at most 200 rows per predicate and 2,000 per request, even after many dry runs."""
    monkeypatch.setattr(workspace, "scale_for", lambda cost: 1)
    with fetch_limits(200, 2000):
        yield


@contextmanager
def without_timeouts() -> Iterator[None]:
    """Disable replicas' timeouts and polls, so that timing does not decide who serves a read."""
    with ExitStack() as stack:
        for name, value in _TIMEOUTS.items():
            stack.enter_context(mock.patch(f"pyrqlite._replica.{name}", value))
        yield


@contextmanager
def without_validation() -> Iterator[None]:
    """Disable validation, so that a test can show which anomalies it prevents."""
    with (
        mock.patch.object(StatementLog, "asserted", return_value={}),
        mock.patch.object(ReadSet, "has_consistent_snapshot", True),
        mock.patch.object(ReadSet, "has_possibly_stale", return_value=False),
        mock.patch("pyrqlite._transaction.validation.commit.needs_replay", return_value=False),
        mock.patch.object(Committer, "_entries_to_recheck", return_value=[]),
        mock.patch.object(Dependencies, "observes_possibly_stale", return_value=False),
        mock.patch.object(log_entries.Write, "check"),
    ):
        yield
