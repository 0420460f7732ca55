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
from pyrqlite._protocol.messages import Result
from pyrqlite._protocol.spool import SpooledItem
from pyrqlite._transaction.log.read_set import Reliance
from pyrqlite._transaction.log.statement_log import Log
from pyrqlite._transaction.log.steps import (
    BEGIN_UNDONE,
    END_UNDONE,
    LARGE_RESULT,
    PredicateStep,
    SavepointStep,
    Step,
    Write,
)
from pyrqlite._transaction.log.version_probe import follow_schema, take_probe
from pyrqlite._transaction.workspace.prefetch import FetchedPredicates
from pyrqlite._transaction.workspace.workspace import Workspace
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import SerializationError

# From this round on all steps run again. On a busy database, each round would else put others in doubt.
_ROUND_OF_ALL = 2
_MOST_ROUNDS = 30
# The reads in one request of the first round have results of about so many bytes. Each counts with its text.
_BYTES_OF_REQUEST, _BYTES_OF_TEXT = 2 << 20, 500
# The answer for a predicate is not spooled, and to parse it takes many times its size.
_WEIGHT_OF_PREDICATE = 4

# The steps of a request, each with the place of its results.
_Places = Sequence[tuple[Step | SavepointStep, slice]]


def too_busy() -> SerializationError:
    """Return the error for a transaction that never finds a moment at which all its results hold."""
    return SerializationError(
        "other clients change what this transaction has read faster than it can be validated: run the transaction "
        "again, or lock what it reads"
    )


def has_doubts(log: Log, workspace: Workspace | None, reliance: Reliance) -> bool:
    """Return whether a result is known to need validation."""
    return (
        log.read_set.has_doubts(reliance)
        or log.schema.has_changed
        or (workspace is not None and workspace.has_new_rows)
    )


def validate(
    session: Session,
    log: Log,
    workspace: Workspace | None,
    steps: Iterable[Step] = (),
    *,
    reliance: Reliance = Reliance.SHOWN,
    replays: bool = False,
) -> Flow[int]:
    """Run these steps again, and all in doubt, until the transaction has one time without doubts.

    If it `replays`, all steps run in one dry run, each in its place. Returns the time at which they last ran.
    Raises SerializationError if a result or a used definition has changed.
    """
    read_set = log.read_set
    due = [*steps, *read_set.doubted(reliance)]
    predicates: FetchedPredicates | None = None  # once the sandbox takes part
    for number in range(_MOST_ROUNDS):
        log.schema.check()
        if number >= _ROUND_OF_ALL:
            due += _repeatable(log, Reliance.WATCHED if predicates else reliance)
        elif replays:
            due += (step for step in _repeatable(log, reliance) if not step.is_local)
        # The sandbox must not run on rows of different times, even if no result has shown them yet.
        if workspace is not None and any(step.is_local for step in due):
            predicates = workspace.predicates
        due += predicates.doubted() if predicates else ()
        time = yield from _run_round(session, log, workspace, due, replays, may_divide=not number)
        due = yield from _remaining_doubts(log, workspace, predicates, reliance)
        if not due and read_set.has_one_time:
            return time
    raise too_busy()


def _repeatable(log: Log, reliance: Reliance) -> list[Step]:
    return [step for step in log.read_set.steps(reliance) if step.is_repeatable]


def _run_round(
    session: Session,
    log: Log,
    workspace: Workspace | None,
    due: list[Step],
    replays: bool,
    *,
    may_divide: bool,
) -> Flow[int]:
    """Run steps again, check the schema, and return the time of the last request."""
    *parts, last = _parts(due, replays) if may_divide else [due]
    for part in parts:
        yield from _run_again(session, log, workspace, dict.fromkeys(part), False)
    time = yield from _run_again(session, log, workspace, dict.fromkeys(last), replays)
    yield from follow_schema(session, log)
    log.schema.check()
    return time


def _remaining_doubts(
    log: Log, workspace: Workspace | None, predicates: FetchedPredicates | None, reliance: Reliance
) -> Flow[list[Step]]:
    """Return the steps in doubt after a round. If there are none, let the sandbox compare its results first."""
    due = [*log.read_set.doubted(reliance), *(predicates.doubted() if predicates else ())]
    if due or workspace is None:
        return due
    yield from workspace.compare()  # it may fetch, and so find more doubts
    return log.read_set.doubted(reliance)


def _parts(steps: Iterable[Step], replays: bool) -> Iterator[list[Step]]:
    """Divide queries and predicates among requests, to bound memory. Steps that follow writes go in the last."""
    part, others, size = list[Step](), list[Step](), 0
    for step in dict.fromkeys(steps):
        if type(step) is not PredicateStep and (replays or step.follows_writes or step.is_local):
            others.append(step)
            continue
        cost = step.size * (_WEIGHT_OF_PREDICATE if step.is_local else 1) + _BYTES_OF_TEXT
        if part and size + cost > _BYTES_OF_REQUEST:
            yield part
            part, size = [], 0
        part.append(step)
        size += cost
    yield [*part, *others]


def _run_again(
    session: Session, log: Log, workspace: Workspace | None, due: Collection[Step], replays: bool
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
    probed = request.add(probe.item)
    batches, fetches = workspace.predicates.refetch(predicates) if workspace else ([], [])
    fetched = request.extend(fetches)
    spools = sum(step.size for step in asked) > LARGE_RESULT
    places = [(step, _add(request, step, spools)) for step in (*before, *ordered)]
    results: Sequence[Result]
    if ordered:
        has_errors = any(step.is_error for step in asked)
        clock, results = yield from dry_run(
            session, request.items, pragmas=log.pragmas, ends_at_error=not has_errors
        )
    else:
        # A new leader may not have applied its log. If it only said that nothing is newer, no error would tell.
        level = "weak" if due else "linearizable"
        clock, *results = (
            yield from send_query(session, [version_table.CLOCK, *request.items], level)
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
    log.read_set.settle(due, time)
    _add_met_keys(log, places, results)
    return time


def _fetches_and_statements(due: Collection[Step]) -> tuple[list[PredicateStep], dict[Step, None]]:
    """Return the predicates to fetch again, and the steps that the server has to run again."""
    predicates = [step for step in due if type(step) is PredicateStep and not step.is_void]
    return predicates, {step: None for step in due if not (step.is_local or step.is_void)}


def _compare(places: _Places, results: Sequence[Result], asked: Collection[Step]) -> None:
    """Raise an error if a step has failed, or its result differs from the observed one."""
    for step, place in places:
        if isinstance(step, Write):
            step.check(results[place], is_doubted=step in asked)
        elif isinstance(step, Step):
            step.compare(results[place])
        else:
            results[place][0].check()


def _add_met_keys(log: Log, places: _Places, results: Sequence[Result]) -> None:
    """Add the keys that queries meet now to the read set: the same result may come from other rows."""
    for step, place in places:
        if isinstance(step, Step) and step.rw_sets.keys is not None and not isinstance(step, Write):
            log.add_keys(step, results[place][0].check().values)


def _arrange(
    log: Log, steps: Collection[Step], replays: bool
) -> tuple[list[Step], list[Step | SavepointStep]]:
    """Return the reads that run before all writes, and what has to follow them in a dry run."""
    placed = steps if replays else {step for step in steps if step.follows_writes}
    ordered = [*log.in_order(placed)] if placed or replays else []
    while ordered and not replays and ordered[-1] not in placed:
        ordered.pop()
    later = set(ordered)
    return [step for step in steps if step not in later], ordered


def _add(request: SqlRequest, step: Step | SavepointStep, spools: bool) -> slice:
    """Add the statements of a step to a request. If it `spools`, many rows go to a file."""
    if isinstance(step, SavepointStep):
        return request.extend([step.sql])
    if isinstance(step, Write):
        return request.extend(step.dry_run_items)
    if step.is_error and (step.rw_sets.write_set or step.follows_writes):  # it may fail halfway
        request.add(BEGIN_UNDONE)
        place = request.extend(step.items)
        request.extend(END_UNDONE)
        return place
    if spools and step.size:
        return request.extend([*step.items[:-1], SpooledItem(step.items[-1])])
    return request.extend(step.items)
