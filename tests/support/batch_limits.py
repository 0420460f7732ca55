"""Lower the driver's limits, so that a batch of a few rows takes the paths of a large import."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from pyrqlite._plan.conflicts import predicate_ranges
from pyrqlite._sandbox import key_sets
from pyrqlite._transaction import dry_run_cost
from pyrqlite._transaction.log import log_entries
from pyrqlite._transaction.statements import in_sandbox, transaction_write
from pyrqlite._transaction.workspace import workspace
from pyrqlite._transaction.workspace.predicate_queries import scale_for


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
            patch.setattr(module, "scale_for", lambda cost: scale_for(cost * factor))
        yield
