"""The workload and client count for each row in the PostgreSQL comparison table."""

from functools import partial
from typing import NamedTuple

from benchmarks.cases import CASES, Case
from benchmarks.postgres.queues import Claim, returning, skip_locked
from benchmarks.postgres.workloads import Single, Workload, insert, order_entry, point_read, tpcb


class TableRow(NamedTuple):
    """A workload to compare. Exactly one of `transaction`, `single`, `case` and `claim` is set."""

    title: str
    unit: str  # throughput unit, such as "commits"
    clients: int = 1
    has_tasks: bool = False  # the clients are tasks of one event loop, not threads
    transaction: Workload | None = None
    single: Single | None = None  # a statement in autocommit mode
    case: Case | None = None  # a bulk read or write
    claim: Claim | None = None  # a job queue workload, run in separate processes


ROWS = {
    "point_read": TableRow("primary key lookup", "reads", single=point_read),
    "point_read_64_tasks": TableRow(
        "primary key lookup, 64 tasks", "reads", 64, has_tasks=True, single=point_read
    ),
    "scan": TableRow("read 20,000 rows", "rows", case=CASES["scan"]),
    "insert": TableRow("single-row insert", "inserts", single=insert),
    "insert_32_threads": TableRow("single-row insert, 32 threads", "inserts", 32, single=insert),
    "insert_32_tasks": TableRow(
        "single-row insert, 32 tasks", "inserts", 32, has_tasks=True, single=insert
    ),
    "bulk_insert": TableRow("insert 10,000 rows", "rows", case=CASES["bulk_insert"]),
    "tpcb_1": TableRow("TPC-B, 5 statements", "commits", transaction=tpcb),
    "tpcb_8": TableRow("TPC-B, 8 threads", "commits", 8, transaction=tpcb),
    "order_entry_1": TableRow("order entry, 43 statements", "commits", transaction=order_entry),
    "order_entry_8": TableRow("order entry, 8 threads", "commits", 8, transaction=order_entry),
    "claim_returning": TableRow(
        "job queue with RETURNING, 8 processes", "jobs", 8, claim=returning
    ),
    "claim_skip_locked": TableRow(
        "job queue with SKIP LOCKED, 8 processes", "jobs", 8, claim=skip_locked
    ),
    "long_job_1": TableRow(
        "one-second job with SKIP LOCKED", "jobs", claim=partial(skip_locked, seconds=1)
    ),
    "long_job_8": TableRow(
        "one-second job, 8 processes", "jobs", 8, claim=partial(skip_locked, seconds=1)
    ),
}
