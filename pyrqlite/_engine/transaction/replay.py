"""Run statements of a transaction again, and compare their results with what the program was told."""

from __future__ import annotations

from collections.abc import Sequence

from pyrqlite._engine.dry_run import dry_run
from pyrqlite._engine.session import Session, send_query
from pyrqlite._engine.transaction import versions
from pyrqlite._engine.transaction.history import History
from pyrqlite._engine.transaction.steps import Observation, Step, Write
from pyrqlite._protocol.messages import Item, Result
from pyrqlite._transport.io import Flow


def repeat(session: Session, history: History, due: Sequence[Observation]) -> Flow[None]:
    """Validate observations: by one query, or by one dry run if some follow writes.

    Raises SerializationError if a result has changed.
    """
    yield from _repeat_errors(session, history, due)
    plain = [each for each in due if not (each.is_error or each.follows_writes)]
    later = [each for each in due if each.follows_writes and not (each.is_error or each.is_local)]
    if later:
        yield from _run(session, history, [*plain, *history.steps_until(later)], due)
    elif plain or any(each.is_local for each in due):
        yield from _run(session, history, plain, due, is_query=True)


def replay(session: Session, history: History, due: Sequence[Observation]) -> Flow[int]:
    """Run the whole transaction in one dry run, each read in its place, and return the time of that.

    Errors, and results that may differ without a conflict, are compared only if they are `due`.
    """
    yield from _repeat_errors(session, history, due)
    wanted = {*due, *(each for each in history.observations if each.is_repeatable)}
    compared = [each for each in history.observations if each in wanted and not each.is_error]
    steps = history.steps_with(compared)
    # The driver's own reads are no steps. They saw none of the writes.
    placed = set(steps)
    first = [each for each in compared if not (each.follows_writes or each in placed)]
    return (yield from _run(session, history, [*first, *steps], compared))


def _repeat_errors(session: Session, history: History, due: Sequence[Observation]) -> Flow[None]:
    """Repeat failed statements. A dry run ends at an error, so each failed write needs its own."""
    errors = [each for each in due if each.is_error]
    if reads := [each for each in errors if not each.follows_writes]:
        yield from _run(session, history, reads, reads, is_query=True)
    for error in errors:
        if error.follows_writes:
            yield from _run(session, history, history.steps_until([error]), [error])


def _run(
    session: Session,
    history: History,
    steps: Sequence[Step],
    due: Sequence[Observation],
    *,
    is_query: bool = False,
) -> Flow[int]:
    """Send steps in one request, compare their results, and return its time."""
    items: list[Item] = [history.read_set.probe()]
    for step in steps:
        items += step.dry_run_items if isinstance(step, Write) else step.items
    # The rows of the workspace are fetched before the writes, in the same snapshot.
    workspace = history.workspace if any(each.is_local for each in due) else None
    fetches = [] if workspace is None else workspace.refetch()
    items[1:1] = fetches
    results: Sequence[Result]
    if is_query:
        clock, *results = (yield from send_query(session, [versions.CLOCK, *items])).results
    else:
        clock, results = yield from dry_run(session, items, has_keys_off=history.has_keys_off)
    time = session.database.clock.read(clock)
    wanted, place = set(due), 1 + len(fetches)
    for step in steps:
        own = results[place : place + len(step.items)]
        place += len(step.items)
        if isinstance(step, Observation):
            step.revalidate(time, own)
        elif isinstance(step, Write):
            step.check(own, history.schemas.of_writes)
            if step.result is not None and step.result in wanted:
                step.result.revalidate(time, own)
        else:
            own[0].check()
    if workspace is not None:
        yield from workspace.revalidate(results[1 : 1 + len(fetches)], time)
    history.note_repeated([each for each in due if not each.is_local])
    history.read_set.confirm(results[0], time)
    return time
