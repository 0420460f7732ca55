"""Update a transaction from the clock, changed ranges and schema version in a response.

A transaction's requests read this metadata in the same snapshot as their data. This saves a second
round trip to check whether earlier results and the cached schema are still valid.
"""

from collections.abc import Sequence
from functools import partial

from pyrqlite._database.delivery.dry_run import DryRun, dry_run
from pyrqlite._database.delivery.exactly_once import (
    MAX_PREPARATIONS,
    NeedsReplanError,
    schema_keeps_changing,
)
from pyrqlite._database.delivery.send import send_query
from pyrqlite._database.schema_loader import check_version, current_schema
from pyrqlite._database.state.session import Session
from pyrqlite._database.system_tables.version_table import SCHEMA_VERSION
from pyrqlite._protocol.messages import WireResult, WireStatement
from pyrqlite._sql.schema import Schema
from pyrqlite._transaction.log.read_set import VersionQuery
from pyrqlite._transaction.log.statement_log import StatementLog
from pyrqlite._transport.sans_io import Flow


def take_clock(
    session: Session, log: StatementLog, clock: WireResult, *, is_of_leader: bool = True
) -> int:
    """Record the result of `version_table.CLOCK` and return the time (0 without a version table)."""
    is_schema_check = clock.error is None and clock.values[0][0] is None  # see SCHEMA_VERSION
    if log.replica_reads is not None and not is_schema_check:
        log.replica_reads.stop_revalidating()  # the next entry depends on server data
        log.replica_reads.end_snapshot()

    if clock.error is not None:  # there is no version table yet
        return 0
    [[time, version]] = clock.values
    return take_time(session, log, time or 0, version, is_of_leader=is_of_leader)


def take_time(
    session: Session, log: StatementLog, time: int, version: int, *, is_of_leader: bool
) -> int:
    """Record the clock and schema version reported by a node or the replica. Return `time`."""
    check_version(session, version, is_of_leader=is_of_leader)

    # A new schema version is the only evidence of DDL by other drivers.
    if version not in log.schema.versions:
        has_changed = log.schema.add_version(version)
        if has_changed:
            log.read_set.mark_all_possibly_stale(only_repeatable=True)

    session.database.clock.record(time)
    return time


def take_versions(
    session: Session,
    log: StatementLog,
    clock: WireResult,
    version_query: VersionQuery | None,
    versions: WireResult | None,
    *,
    is_of_leader: bool = True,
) -> int:
    """Record the clock and the versions from the same snapshot, and return the time."""
    time = take_clock(session, log, clock, is_of_leader=is_of_leader)
    if version_query is None or versions is None:
        return time

    # Ignore a lagging follower. If the leader's clock is behind, the database was restored.
    if is_of_leader or time >= version_query.latest:
        log.read_set.advance(version_query, versions, time)
    return time


def ask_version(session: Session, log: StatementLog) -> Flow[None]:
    """Check the cached schema's version against the leader."""
    batch_result = yield from send_query(session, [SCHEMA_VERSION])
    [clock] = batch_result.results
    take_clock(session, log, clock)


def dry_run_in(
    session: Session,
    log: StatementLog,
    wire_statements: Sequence[WireStatement],
    reason: str,
    *,
    ends_at_error: bool = True,
) -> Flow[DryRun]:
    """Send a transaction's dry run. A change of the definitions that it uses is a conflict."""
    run = partial(dry_run, session, wire_statements, reason, ends_at_error=ends_at_error)
    for _ in range(MAX_PREPARATIONS):
        expected = log.schema.definitions_for_dry_run()
        try:
            return (yield from run(foreign_keys=log.foreign_keys.requested, expected=expected))
        except NeedsReplanError:  # perhaps only the driver's triggers have changed
            session.database.expire_schema()
            yield from follow_schema(session, log)
    raise schema_keeps_changing()


def follow_schema(session: Session, log: StatementLog) -> Flow[Schema | None]:
    """Switch the transaction to the current schema and return it, reloading it if stale."""
    cache = session.database.schema_cache
    if cache.is_fresh():
        schema = cache.schema
    else:
        schema = yield from current_schema(session)
        log.schema.confirm()

    if schema is not None:
        log.schema.follow(schema, cache.time_of(schema), has_own_ddl=log.changes_schema)
    return schema
