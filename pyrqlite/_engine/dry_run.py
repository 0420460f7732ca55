"""Dry runs: run statements on the leader for their results, and roll them back in the same request."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from pyrqlite._engine.send_write import lacks_version_table, retry_missing_table
from pyrqlite._engine.session import Session, send_repeatable
from pyrqlite._engine.transaction.versions import CLOCK, TAKE_LOCK, time_in
from pyrqlite._plan.driver_tables import VERSIONS
from pyrqlite._plan.returning import PREAMBLE
from pyrqlite._protocol import without_foreign_keys
from pyrqlite._protocol.endpoints import REQUEST
from pyrqlite._protocol.messages import Answer, Item, Result, item
from pyrqlite._sql.pragma import is_pragma
from pyrqlite._transport.io import Flow
from pyrqlite.errors import InternalError

_ABORT = "pyrqlite:abort"
# If a transaction changes more than SQLite's cache holds, the pages go to the WAL file, and stay there after the
# rollback. rqlite makes no snapshot of such a file, so that the file and the Raft log grow. So up to 16,384 pages
# (64 MB) stay in memory.
_KEEP_IN_MEMORY = "PRAGMA cache_spill = 16384"


class DryRun(NamedTuple):
    """The clock of the version table, and the results up to the first statement that failed."""

    clock: Result  # of CLOCK, before the statements
    results: Sequence[Result]

    @property
    def time(self) -> int:
        """The time of the version table before the statements."""
        return time_in(self.clock)


def dry_run(session: Session, items: Sequence[Item], *, has_keys_off: bool = False) -> Flow[DryRun]:
    """Run `items` on the leader, and roll them back. If it `has_keys_off`, foreign keys are not enforced."""
    return retry_missing_table(session, VERSIONS, lambda: _dry_run(session, items, has_keys_off))


def _dry_run(session: Session, items: Sequence[Item], has_keys_off: bool) -> Flow[DryRun]:
    # The last statement fails whenever it is run.
    abort = item("SELECT json_extract('{}', ?)", [_ABORT])
    lead = [TAKE_LOCK, CLOCK] if has_keys_off else [TAKE_LOCK, CLOCK, _KEEP_IN_MEMORY]
    count = len(lead) + len(items) + 1
    is_parsed = any(_text(each).startswith(PREAMBLE) for each in items)
    sent = [*lead, *(map(_keep_from_rewriter, items) if is_parsed else items), abort]
    endpoint = REQUEST._replace(is_parsed=is_parsed, is_transaction=not has_keys_off)
    if has_keys_off:
        # The embedded server refuses the PRAGMA, which must not end the dry run.
        sent = [_KEEP_IN_MEMORY, *without_foreign_keys.dry_run_request(sent)]
        answer = yield from send_repeatable(session, sent, endpoint)
        answer = without_foreign_keys.dry_run_answer(Answer(answer.results[1:]))
    else:
        answer = yield from send_repeatable(session, sent, endpoint)
    results = answer.results
    failed = results[-1].error if results else None
    is_complete = len(results) == count
    if failed is None or len(results) > count or (is_complete and _ABORT not in failed):
        raise InternalError(
            "a dry run did not end as it must: it may have been applied. "
            "Look whether the write took effect before you repeat it."
        )
    if len(results) <= len(lead):
        results[-1].check()
    own = results[len(lead) : -1] if is_complete else results[len(lead) :]
    for result in filter(lacks_version_table, own):  # a write with RETURNING needs it
        result.check()
    found = DryRun(results[1], own)
    session.database.clock.note(found.time)
    return found


def _keep_from_rewriter(statement: Item) -> Item:
    """Return a statement in a form that rqlite runs as it is, although a RETURNING needs its parser.

    Before 10.2.7, `norwrandom` turns the rewriter of this endpoint on, so a dry run could differ from its commit.
    The rewriter gives up at an empty statement, which SQLite skips. It never changes a PRAGMA.
    """
    text = _text(statement)
    if text.startswith(PREAMBLE) or is_pragma(text):
        return statement
    if isinstance(statement, str):
        return f";{text}"
    return type(statement)([f";{text}", *statement[1:]])  # it may be a SpooledItem


def _text(statement: Item) -> str:
    return statement if isinstance(statement, str) else statement[0]
