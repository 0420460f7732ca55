"""Read inside a transaction.

A read is an ordinary one. If the transaction has written to the same rows before, the read follows these writes in
the workspace, or else in a dry run. The history records each result with the regions that it depends on.
The commit validates them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from pyrqlite._engine.dry_run import DryRun
from pyrqlite._engine.prepare import Prepared
from pyrqlite._engine.read import Snapshot, decode, read, read_plain, read_rows, send_read
from pyrqlite._engine.schema import check_version
from pyrqlite._engine.session import CallOptions, Outcome, Session
from pyrqlite._engine.transaction import versions
from pyrqlite._engine.transaction.history import History
from pyrqlite._engine.transaction.mode import Isolation
from pyrqlite._engine.transaction.steps import Observation, ObservedRows
from pyrqlite._engine.transaction.transaction import Transaction
from pyrqlite._engine.transaction.workspace.execute import read_locally
from pyrqlite._engine.transaction.workspace.fetch import (
    IN_PASSING,
    fetch_item,
    fetched_rows,
    send_as_one,
)
from pyrqlite._plan.access import ONLY_SCHEMA, UNKNOWN, FindAccess, access_of_key_check
from pyrqlite._plan.columns import count_columns
from pyrqlite._plan.packed_read import SpooledRows, check_texts, names_query, unpack_spooled
from pyrqlite._plan.plan import ReadPlan
from pyrqlite._plan.regions import ANYTHING
from pyrqlite._plan.workspace.covers import Cover, NeedsServer, Row
from pyrqlite._protocol.messages import Item, Result, item
from pyrqlite._protocol.spool import SpooledItem
from pyrqlite._sql import tree
from pyrqlite._sql.pragma import sees_writes, shows_schema
from pyrqlite._sql.schema import SCHEMA_QUERIES, Schema
from pyrqlite._sql.statement import Query, Statement
from pyrqlite._transport.io import Flow, RequestKind
from pyrqlite.errors import DatabaseError, OperationalError


def read_in(
    session: Session, transaction: Transaction, prepared: Prepared, options: CallOptions
) -> Flow[Outcome]:
    """Run a query as part of a transaction."""
    return _Read(session, transaction, prepared).run(options)


def validates_own_rows(history: History) -> bool:
    """Return whether a read of what the transaction has written is validated even at READ COMMITTED.

    Other databases lock these rows. Without that, two clients run `n = n + 1` and read the same n. Rows that were
    only inserted depend on nothing that others could change.
    """
    return any(write.access.read_set for write in history.writes)


def _after_writes(transaction: Transaction, items: Sequence[Item]) -> Flow[DryRun]:
    """Run a read after the writes. Its clock is the one before them: on a tracked table they move it."""
    found = yield from transaction.run_after_writes(items)
    if items[0] == versions.CLOCK:
        found.results[0].check().values[0][0] = found.time
    return found


class _Read:
    """One query of a transaction."""

    def __init__(self, session: Session, transaction: Transaction, prepared: Prepared) -> None:
        self._session, self._transaction, self._prepared = session, transaction, prepared
        self._history = transaction.history
        self._query = Query(prepared.original, prepared.statement, prepared.values)
        self._find_access = partial(prepared.completed.access_for, prepared.given)
        self._access = self._find_access(prepared.schema)
        # The query for the keys of the rows that it meets, if its condition does not name them.
        self._key_items = [] if self._access.keys is None else [self._access.keys]
        self._is_serializable = self._history.isolation is Isolation.SERIALIZABLE
        # The commit validates it. FOR UPDATE prevents a lost update at READ COMMITTED too.
        self._is_observed = self._is_serializable or prepared.original.locks
        # What it gives to the workspace. If it shows a part of one row, its request also fetches all of that.
        plan = prepared.completed
        self._seed = plan.seed if self._is_serializable and isinstance(plan, ReadPlan) else None
        # A count of sqlite_schema brings the objects that it has counted. The cached schema may be older.
        is_count = self._is_observed and isinstance(plan, ReadPlan) and plan.counts_objects
        self._object_items = SCHEMA_QUERIES[:1] if is_count else ()
        self._cover: Cover | None = None
        self._fetched: Sequence[Row] = ()
        if self._seed is not None and self._seed.row is None:
            self._cover = self._seed.scan.only_cover(prepared.given[0])

    def run(self, options: CallOptions) -> Flow[Outcome]:
        """Return its rows, and record them or its error."""
        session, transaction, prepared = self._session, self._transaction, self._prepared
        # During a hold, the lock may belong to a writer that waits for this transaction.
        if prepared.original.locks and not transaction.lock.has_hold:
            # All readers of a table share these regions. Those of other rows need not wait.
            shared = {each for each in self._access.read_set if each.is_unspecified_rows}
            yield from transaction.lock.acquire(self._access.read_set - shared)
        snapshot = self._new_snapshot()
        is_changed = False
        try:
            outcome = yield from self._without_writes(snapshot, options)
            if outcome is None:
                is_changed = True
                self._is_observed |= validates_own_rows(self._history)
                self._is_observed |= prepared.completed.shows_implicit_rowid
                snapshot = Snapshot()
                try:
                    return (yield from self._in_workspace(options))
                except NeedsServer as reason:
                    transaction.dry_runs.note_cause(prepared.original.text, reason, self._access)
                items = [versions.CLOCK, *self._key_items, *self._object_items]
                snapshot = Snapshot(items if self._is_observed else ())
                outcome = yield from read_rows(
                    session,
                    self._query,
                    partial(_after_writes, transaction),
                    snapshot,
                    spools=options.batch_rows > 0,
                )
        except DatabaseError as error:
            if self._is_observed and any(result.error for _, result in snapshot.answered):
                observation = _answer_in(
                    session, transaction, prepared, self._find_access, snapshot, is_changed
                )
                self._history.add_error(observation, error)
            raise
        if self._is_observed:
            time = session.database.clock.read(snapshot.results[0])
            keys = snapshot.results[1].values if self._key_items else ()
            self._record(outcome, time, keys, snapshot, is_changed, options)
            if not is_changed:
                self._sow(outcome, snapshot, time)
        return outcome

    def _in_workspace(self, options: CallOptions) -> Flow[Outcome]:
        if self._key_items and self._prepared.original.locks and not self._is_serializable:
            raise NeedsServer("it locks rows that it does not find by their keys")
        outcome, time = yield from read_locally(
            self._transaction, self._prepared, self._access, options
        )
        if self._is_observed and not self._is_serializable:
            self._record(outcome, time, (), Snapshot(), True, options)
        return outcome

    def _sow(self, outcome: Outcome, snapshot: Snapshot, time: int) -> None:
        """Keep the rows for a later write."""
        if (seed := self._seed) is None or type(outcome.rows) is SpooledRows:
            return
        rows: Sequence[Sequence[Any]] = outcome.rows
        if self._session.has_text_factory:
            try:
                check_texts(rows)
            except OperationalError:
                return  # the workspace cannot hold them
        if self._cover is not None:
            with suppress(NeedsServer):
                result = snapshot.results[1 + len(self._key_items)]
                rows = self._fetched or fetched_rows(self._cover, result)
                seed = seed._replace(row=range(len(seed.scan.layout.columns)), is_only_by_key=True)
        self._history.add_seed(seed, self._prepared.given[0], rows, time)

    def _new_snapshot(self) -> Snapshot:
        """Return what is read together with the query: the clock, then the keys."""
        has_written = bool(self._history.writes)
        needs_keys = self._is_observed or (self._key_items and has_written)
        allows_local = (
            self._is_serializable
            and not has_written
            and self._transaction.lock.holder is None  # else it must see the last holder's writes
            and ANYTHING not in self._access.read_set
        )
        items = [versions.CLOCK, *self._key_items, *self._object_items] if needs_keys else []
        fetches = []
        if self._seed is not None and self._cover is not None:
            capabilities = self._session.database.capabilities
            fetches.append(
                fetch_item(self._seed.scan.layout, self._cover, IN_PASSING, capabilities)
            )
        return Snapshot([*items, *fetches], self._access if allows_local else None, fetches)

    def _without_writes(self, snapshot: Snapshot, options: CallOptions) -> Flow[Outcome | None]:
        """Return the rows of a plain read; None if that could miss a write of the transaction."""
        history, access = self._history, self._access
        if history.has_changed(access.read_set):
            return None
        try:
            outcome = yield from _read_stored(
                self._session, self._transaction, self._read, self._query, options, snapshot
            )
        except DatabaseError:
            # The transaction may have replaced the value that the query fails for.
            if snapshot.answered and history.has_changed(access.wide):
                return None
            raise
        if self._key_items and history.writes:
            met = access.with_keys(snapshot.results[1].check().values)
            if history.has_changed(met):
                return None
        return outcome

    def _read(
        self, session: Session, query: Query, options: CallOptions, snapshot: Snapshot
    ) -> Flow[Outcome]:
        """Do the same as `read`. If the snapshot fetches the whole row, the server need not run the query too."""
        database = session.database
        is_at_leader = options.read_kind.led and not (database.local or options.at_least)
        # Only with a version table does the clock tell the version of the schema.
        if self._cover and is_at_leader and database.clock.latest:
            width = database.width(hash(query.statement.text))
            try:
                if not width.needs_own_query and (
                    found := (yield from self._from_fetch(options, snapshot))
                ):
                    return found
            except NeedsServer:
                width.needs_own_query = True
        return (yield from read(session, query, options, snapshot))

    def _from_fetch(self, options: CallOptions, snapshot: Snapshot) -> Flow[Outcome | None]:
        """Return the result as a part of the fetched row; None if it may be more. Raises NeedsServer."""
        seed, cover, plan = self._seed, self._cover, self._prepared.completed
        if not (seed and seed.shown and cover and isinstance(plan, ReadPlan) and plan.columns):
            return None
        send = partial(send_read, self._session, options)
        yield from snapshot.send(send if self._key_items else partial(send_as_one, send), ())
        clock, place = snapshot.results[0], 1 + len(self._key_items)
        if clock.error is not None or clock.values[0][1] != plan.columns.schema_version:
            return None
        self._fetched = fetched_rows(cover, snapshot.results[place])
        snapshot.answered = [(snapshot.items[place], snapshot.results[place])]
        rows = [tuple([row[each] for each in seed.shown]) for row in self._fetched]
        return Outcome(plan.columns.described, rows, len(rows))

    def _record(
        self,
        outcome: Outcome,
        time: int,
        keys: Sequence[Any],
        snapshot: Snapshot,
        is_changed: bool,
        options: CallOptions,
    ) -> None:
        database, history, prepared = self._session.database, self._history, self._prepared
        long_reals = not database.capabilities.has_exact_json_reals
        plan, width = ReadPlan.of(prepared.statement, prepared.schema), len(outcome.columns or ())
        is_by_key = not self._key_items and self._access.read_set != self._access.wide
        is_whole = prepared.original.locks or is_by_key or prepared.completed.shows_implicit_rowid
        repetition = item(plan.repetition(width, long_reals), prepared.values)
        observation = Observation(
            prepared.original.text,
            self._find_access,
            self._access,
            keys=keys,
            time=time,
            rows=outcome.rows,
            items=[*self._key_items, SpooledItem(repetition) if options.batch_rows else repetition],
            read=partial(_repeated_rows, width),
            follows_writes=is_changed,
            is_ordered=plan.is_ordered,
            is_ordinary=prepared.completed.is_ordinary,
            is_volatile=prepared.completed.is_volatile
            or (not options.freeze and bool(plan.calls.all))
            or (is_changed and history.shows_volatile(self._access)),
            is_partial=not (self._is_serializable or is_whole),
            times=snapshot.times,
        )
        if count_columns(prepared.statement) is None:  # DDL can change the names that `*` gives
            names = item(names_query(prepared.original, width), prepared.values)
            observation.items = [*self._key_items, names, observation.items[-1]]
            observation.names = [name for name, _ in outcome.columns or ()]
        if self._object_items:
            objects = _user_objects(snapshot.results[1])
            observation.items = [*self._object_items, *observation.items]
            observation.read = partial(_repeated_count, objects, outcome.rows, width)
        history.add_read(observation)


def _read_stored(
    session: Session,
    transaction: Transaction,
    reader: Callable[[Session, Query, CallOptions, Snapshot], Flow[Outcome]],
    query: Query,
    options: CallOptions,
    snapshot: Snapshot,
) -> Flow[Outcome]:
    """Run a query without the writes of the transaction."""
    is_local = options.allows_local and session.database.local is not None
    if session.has_conflicted and (is_local or options.read_kind is not RequestKind.READ):
        # A follower may be late, and cause the same conflict again. After one Raft entry the leader is not.
        level = "weak" if transaction.history.has_used_data else "strong"
        options = options.replace(level=level, freshness=None, freshness_strict=False)
    count = len(snapshot.items)
    if count:
        snapshot.items = [*snapshot.items, *transaction.probes()]
    try:
        return (yield from reader(session, query, options, snapshot))
    finally:
        if snapshot.answered:
            if probed := snapshot.results[count:]:
                transaction.confirm(probed, session.database.clock.read(snapshot.results[0]))
            if not options.read_kind.led:
                transaction.history.note_follower_read()
            if snapshot.results and options.read_kind is RequestKind.READ:
                check_version(session, snapshot.results[0])
            if count and snapshot.results:
                transaction.history.schemas.note_version(snapshot.results[0])


def _repeated_rows(width: int, results: Sequence[Result]) -> ObservedRows:
    return unpack_spooled(results[-1].check().values[0], [("", "")] * width, "surrogateescape")


def _user_objects(result: Result) -> Mapping[str, Sequence[str]]:
    return Schema(0, False, {}, {}, {}, answers=(result.check().values[0][0],)).user_objects


def _repeated_count(
    objects: Mapping[str, Sequence[str]], told: ObservedRows, width: int, results: Sequence[Result]
) -> ObservedRows:
    """Ignore the tables that the driver has made since. Else "is the database empty?" would never commit."""
    return told if _user_objects(results[0]) == objects else _repeated_rows(width, results)


def read_plain_in(
    session: Session, transaction: Transaction, prepared: Prepared, options: CallOptions
) -> Flow[Outcome]:
    """Run PRAGMA or EXPLAIN, after the transaction's own writes if these matter."""
    statement = prepared.statement
    query = Query(prepared.original, statement, prepared.values)
    find_access = _access_of_plain(transaction, statement)
    snapshot = Snapshot(() if find_access is None else [versions.CLOCK])
    is_changed = transaction.history.changes_schema or bool(
        transaction.history.writes and sees_writes(statement)
    )
    if is_changed:
        transaction.dry_runs.note_cause(
            statement.text, "only the server can answer it", ONLY_SCHEMA
        )
        run = partial(_after_writes, transaction)
        [result] = yield from snapshot.send(run, [item(statement.text, prepared.values)])
        outcome = decode(result)
    else:
        outcome = yield from _read_stored(
            session, transaction, read_plain, query, options, snapshot
        )
    if find_access is not None:
        transaction.history.add_read(
            _answer_in(session, transaction, prepared, find_access, snapshot, is_changed)
        )
    return outcome


def _access_of_plain(transaction: Transaction, statement: Statement) -> FindAccess | None:
    """Return what the result of a PRAGMA or EXPLAIN depends on; None if the commit does not validate it."""
    if transaction.history.isolation is not Isolation.SERIALIZABLE:
        return None
    if shows_schema(statement):
        return lambda _: ONLY_SCHEMA
    match statement.tree:
        case tree.Pragma(name) as pragma if name.folded == "foreign_key_check":
            # The cached schema may lack a table, and has none of the transaction's own DDL.
            if pragma.argument is None or transaction.history.changes_schema:
                return lambda _: UNKNOWN
            return partial(access_of_key_check, pragma.argument)
    return None


def _answer_in(
    session: Session,
    transaction: Transaction,
    prepared: Prepared,
    find_access: FindAccess,
    snapshot: Snapshot,
    is_changed: bool,
) -> Observation:
    """Return an error or the rows of a PRAGMA as an observation, which the same statements can repeat."""
    items, results = zip(*snapshot.answered, strict=True)
    return Observation(
        prepared.original.text,
        find_access,
        find_access(prepared.schema),
        (),
        session.database.clock.read(snapshot.results[0]),
        _errors_or_rows(results),
        items,
        _errors_or_rows,
        follows_writes=is_changed,
    )


def _errors_or_rows(results: Sequence[Result]) -> ObservedRows:
    errors = [(result.error,) for result in results if result.error is not None]
    return errors or [*map(tuple, results[-1].values)]
