"""Validate a transaction: run the steps in doubt again, and compare their results with the observed ones.

A step is in doubt if another client has written to one of its regions. A region holds many rows, so the result is
often the same; without this comparison each such write would abort the transaction.

Queries run again on the leader, in a dry run if they followed the transaction's writes. For steps of the sandbox,
the rows are fetched again, and the sandbox repeats the steps if those differ. Each request also probes the read
set, and may find new doubts. So validation goes in rounds, until all results hold at one time.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence

from pyrqlite._database.delivery.dry_run import dry_run
from pyrqlite._database.delivery.request_builder import SqlRequest
from pyrqlite._database.state.session import Session, send_query
from pyrqlite._database.system_tables import version_table
from pyrqlite._protocol.messages import WireResult
from pyrqlite._protocol.spool import SpooledStatement
from pyrqlite._transaction.log.log_entries import (
    BEGIN_UNDONE,
    END_UNDONE,
    LARGE_RESULT,
    LoggedPredicate,
    LoggedSavepoint,
    LoggedStatement,
    Write,
)
from pyrqlite._transaction.log.read_set import Dependency
from pyrqlite._transaction.log.statement_log import StatementLog
from pyrqlite._transaction.log.version_probe import follow_schema, take_probe
from pyrqlite._transaction.workspace.prefetch import FetchedPredicates
from pyrqlite._transaction.workspace.workspace import Workspace
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import SerializationError

# From this round on all steps run again. On a busy database, each round would else put others in doubt.
_ROUND_OF_ALL = 2
_MAX_ROUNDS = 30
# The reads in one request of the first round have results of about so many bytes. Each counts with its text.
_BYTES_PER_REQUEST, _BYTES_OF_TEXT = 2 << 20, 500
# The answer for a predicate is not spooled, and to parse it takes many times its size.
_PREDICATE_WEIGHT = 4

# The steps of a request, each with the place of its results.
_Places = Sequence[tuple[LoggedStatement | LoggedSavepoint, slice]]


def contention_error() -> SerializationError:
    """Return the error for a transaction that never finds a moment at which all its results hold."""
    return SerializationError(
        "other clients change what this transaction has read faster than it can be validated: run the transaction "
        "again, or lock what it reads"
    )


def has_possibly_stale(
    log: StatementLog, workspace: Workspace | None, dependency: Dependency
) -> bool:
    """Return whether a result is known to need validation."""
    return (
        log.read_set.has_possibly_stale(dependency)
        or log.schema.has_changed
        or (workspace is not None and workspace.has_new_rows)
    )


def validate(
    session: Session,
    log: StatementLog,
    workspace: Workspace | None,
    entries: Iterable[LoggedStatement] = (),
    *,
    dependency: Dependency = Dependency.OBSERVED,
    replays: bool = False,
) -> Flow[int]:
    """Run these steps again, and all in doubt, until the transaction has one time without doubts.

    If it `replays`, all steps run in one dry run, each in its place. Returns the time at which they last ran.
    Raises SerializationError if a result or a used definition has changed.
    """
    read_set = log.read_set
    due = [*entries, *read_set.possibly_stale(dependency)]
    predicates: FetchedPredicates | None = None  # once the sandbox takes part
    for number in range(_MAX_ROUNDS):
        log.schema.check()
        if number >= _ROUND_OF_ALL:
            due += _repeatable(log, Dependency.PREFETCHED if predicates else dependency)
        elif replays:
            due += (entry for entry in _repeatable(log, dependency) if not entry.is_local)
        # The sandbox must not run on rows of different times, even if no result has shown them yet.
        if workspace is not None and any(entry.is_local for entry in due):
            predicates = workspace.predicates
        due += predicates.possibly_stale() if predicates else ()
        time = yield from _run_round(session, log, workspace, due, replays, may_divide=not number)
        due = yield from _remaining_possibly_stale(log, workspace, predicates, dependency)
        if not due and read_set.has_consistent_snapshot:
            return time
    raise contention_error()


def _repeatable(log: StatementLog, dependency: Dependency) -> list[LoggedStatement]:
    return [entry for entry in log.read_set.entries(dependency) if entry.is_repeatable]


def _run_round(
    session: Session,
    log: StatementLog,
    workspace: Workspace | None,
    due: list[LoggedStatement],
    replays: bool,
    *,
    may_divide: bool,
) -> Flow[int]:
    """Run steps again, check the schema, and return the time of the last request."""
    *parts, last = _parts(due, replays) if may_divide else [due]
    for part in parts:
        yield from _rerun(session, log, workspace, dict.fromkeys(part), False)
    time = yield from _rerun(session, log, workspace, dict.fromkeys(last), replays)
    yield from follow_schema(session, log)
    log.schema.check()
    return time


def _remaining_possibly_stale(
    log: StatementLog,
    workspace: Workspace | None,
    predicates: FetchedPredicates | None,
    dependency: Dependency,
) -> Flow[list[LoggedStatement]]:
    """Return the steps in doubt after a round. If there are none, let the sandbox compare its results first."""
    due = [
        *log.read_set.possibly_stale(dependency),
        *(predicates.possibly_stale() if predicates else ()),
    ]
    if due or workspace is None:
        return due
    yield from workspace.compare()  # it may fetch, and so find more doubts
    return log.read_set.possibly_stale(dependency)


def _parts(entries: Iterable[LoggedStatement], replays: bool) -> Iterator[list[LoggedStatement]]:
    """Divide queries and predicates among requests, to bound memory. Steps that follow writes go in the last."""
    part, others, size = list[LoggedStatement](), list[LoggedStatement](), 0
    for entry in dict.fromkeys(entries):
        if type(entry) is not LoggedPredicate and (
            replays or entry.follows_writes or entry.is_local
        ):
            others.append(entry)
            continue
        cost = entry.size * (_PREDICATE_WEIGHT if entry.is_local else 1) + _BYTES_OF_TEXT
        if part and size + cost > _BYTES_PER_REQUEST:
            yield part
            part, size = [], 0
        part.append(entry)
        size += cost
    yield [*part, *others]


def _rerun(
    session: Session,
    log: StatementLog,
    workspace: Workspace | None,
    due: Collection[LoggedStatement],
    replays: bool,
) -> Flow[int]:
    """Run steps in one request, compare their results, and return its time."""
    if log.compacted in due:
        raise SerializationError(
            "other clients have changed tables that this transaction has read, and it has read too much to "
            "compare: run the transaction again"
        )
    predicates, asked = _fetches_and_statements(due)
    before, ordered = _arrange(log, asked, replays)
    request, probe = SqlRequest(), log.read_set.probe()
    probed = request.add(probe.wire_statement)
    batches, fetches = workspace.predicates.refetch(predicates) if workspace else ([], [])
    fetched = request.extend(fetches)
    spools = sum(entry.size for entry in asked) > LARGE_RESULT
    places = [(entry, _add(request, entry, spools)) for entry in (*before, *ordered)]
    results: Sequence[WireResult]
    if ordered:
        has_errors = any(entry.is_error for entry in asked)
        clock, results = yield from dry_run(
            session, request.wire_statements, pragmas=log.pragmas, ends_at_error=not has_errors
        )
    else:
        # A new leader may not have applied its log. If it only said that nothing is newer, no error would tell.
        level = "weak" if due else "linearizable"
        clock, *results = (
            yield from send_query(session, [version_table.CLOCK, *request.wire_statements], level)
        ).results
    _compare(places, results, asked)
    changes = (
        (yield from workspace.predicates.find_changes(predicates, batches, results[fetched]))
        if workspace
        else {}
    )
    time = take_probe(session, log, clock, probe, results[probed])
    if workspace is not None:
        workspace.replace_rows(changes, time)
    log.read_set.mark_revalidated(due, time)
    _add_met_keys(log, places, results)
    return time


def _fetches_and_statements(
    due: Collection[LoggedStatement],
) -> tuple[list[LoggedPredicate], dict[LoggedStatement, None]]:
    """Return the predicates to fetch again, and the steps that the server has to run again."""
    predicates = [entry for entry in due if type(entry) is LoggedPredicate and not entry.is_void]
    return predicates, {entry: None for entry in due if not (entry.is_local or entry.is_void)}


def _compare(
    places: _Places, results: Sequence[WireResult], asked: Collection[LoggedStatement]
) -> None:
    """Raise an error if a step has failed, or its result differs from the observed one."""
    for entry, place in places:
        if isinstance(entry, Write):
            entry.check(results[place], is_possibly_stale=entry in asked)
        elif isinstance(entry, LoggedStatement):
            entry.compare(results[place])
        else:
            results[place][0].check()


def _add_met_keys(log: StatementLog, places: _Places, results: Sequence[WireResult]) -> None:
    """Add the keys that queries meet now to the read set: the same result may come from other rows."""
    for entry, place in places:
        if (
            isinstance(entry, LoggedStatement)
            and entry.rw_sets.keys is not None
            and not isinstance(entry, Write)
        ):
            log.add_keys(entry, results[place][0].check().values)


def _arrange(
    log: StatementLog, entries: Collection[LoggedStatement], replays: bool
) -> tuple[list[LoggedStatement], list[LoggedStatement | LoggedSavepoint]]:
    """Return the reads that run before all writes, and what has to follow them in a dry run."""
    placed = entries if replays else {entry for entry in entries if entry.follows_writes}
    ordered = [*log.in_order(placed)] if placed or replays else []
    while ordered and not replays and ordered[-1] not in placed:
        ordered.pop()
    later = set(ordered)
    return [entry for entry in entries if entry not in later], ordered


def _add(request: SqlRequest, entry: LoggedStatement | LoggedSavepoint, spools: bool) -> slice:
    """Add the statements of a step to a request. If it `spools`, many rows go to a file."""
    if isinstance(entry, LoggedSavepoint):
        return request.extend([entry.sql])
    if isinstance(entry, Write):
        return request.extend(entry.dry_run_statements)
    if entry.is_error and (entry.rw_sets.write_set or entry.follows_writes):  # it may fail halfway
        request.add(BEGIN_UNDONE)
        place = request.extend(entry.wire_statements)
        request.extend(END_UNDONE)
        return place
    if spools and entry.size:
        return request.extend(
            [*entry.wire_statements[:-1], SpooledStatement(entry.wire_statements[-1])]
        )
    return request.extend(entry.wire_statements)
