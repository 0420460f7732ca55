"""The workspace of a transaction: the covers that it has fetched, and a journal of what it has run on them.

The state of the sandbox follows from these two. So one mechanism, `_catch_up`, does all of this: it runs what was
put off, repairs the sandbox after an interruption, and validates the transaction after a new fetch of all covers.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from pyrqlite._engine.schema import check_version, current_schema
from pyrqlite._engine.session import CallOptions, Session, send_query
from pyrqlite._engine.transaction import versions
from pyrqlite._engine.transaction.history import History
from pyrqlite._engine.transaction.mode import Isolation
from pyrqlite._engine.transaction.steps import Digest, Write, conflict
from pyrqlite._engine.transaction.workspace.changes import changed_tables
from pyrqlite._engine.transaction.workspace.dependencies import Dependencies
from pyrqlite._engine.transaction.workspace.fetch import (
    FOR_VALIDATION,
    ask_follower,
    fetch_item,
    limits_for,
    scale_for,
    send_as_one,
    unpack_covers,
)
from pyrqlite._engine.transaction.workspace.journal import (
    WORK_BEFORE_PAUSE,
    Entry,
    Run,
    SavepointEntry,
    Stale,
    retried,
)
from pyrqlite._engine.transaction.workspace.pool import give_back, take_sandbox
from pyrqlite._engine.transaction.workspace.seeds import Fetched
from pyrqlite._plan.workspace.covers import Cover, Limits, NeedsServer, Row, SandboxLost
from pyrqlite._plan.workspace.families import Family, families_of
from pyrqlite._plan.workspace.plan import Shows, layouts_of
from pyrqlite._plan.workspace.writes import redefined_table
from pyrqlite._protocol.messages import Item, Result
from pyrqlite._sql.schema import Schema, schema_from_rows
from pyrqlite._sql.statement import Statement
from pyrqlite._transport.io import Flow, Sleep
from pyrqlite.errors import OperationalError, SerializationError

if TYPE_CHECKING:
    from pyrqlite._engine.transaction.workspace.sandbox import Attempt, Sandbox

T = TypeVar("T")

# Each level of a join, of triggers or of a cascade is a request.
_MOST_ROUNDS = 8
_MOST_COVERS = 5000  # in one request
_WORK_OF_STATEMENT = 5  # a statement takes as long as so many rows


class _Missing(Exception):
    """The sandbox cannot go on before these covers are fetched; with none, before a pause."""

    def __init__(self, covers: Sequence[Cover] = ()) -> None:
        self.covers = covers


class Workspace:
    """Gives the results of statements after the writes of a transaction, and has its history validate them."""

    def __init__(self, session: Session, history: History, schema: Schema) -> None:
        self._session, self._history = session, history
        self.schema = self._equal_schema = schema
        self._layouts, self._encoding = layouts_of(schema), session.database.capabilities.encoding
        self.overridden = session.database.capabilities.overridden
        # The time of the last request; None before the first.
        self.time: int | None = None
        self._fetched: dict[Cover, Fetched] = {}
        self._refused: dict[Cover, str] = {}  # with the reason
        self._journal: list[Entry] = []
        self._savepoints: list[int] = []  # for each one, the length of the journal after it
        self._sandbox: Sandbox | None = None
        # So many entries of the journal are in the sandbox; None if it has anything else.
        self._applied: int | None = 0
        self._work = 0
        # A pause has come in the middle of this cover.
        self._loading: tuple[Run, Cover] | None = None
        self._scale = 1  # of the limits for fetches
        self._retries: dict[Write, Run] = {}  # for the write that is in a dry run
        # The tables that were ever dropped, altered, or written by the server alone.
        self._disturbed: set[str | None] = set()
        self._is_closed = False
        # The options of the running statement, if a follower may answer its fetches.
        self._read_options: CallOptions | None = None
        # It has fetched all its covers again. It stays with the leader, so that once is enough.
        self._is_refreshed = False
        self._has_checked_schema = False  # at the leader
        # It has taken rows of an earlier read, and has not asked since whether they have changed.
        self._has_old_seed = False
        self._dependencies = Dependencies(history)
        self._follow(history)

    def _follow(self, history: History) -> None:
        """Begin the journal with the savepoints that are set, and the writes that only the server has run."""
        start = 0
        for savepoint in history.savepoints:
            for write in history.writes[start : savepoint.writes]:
                self.follow(write)
            self.savepoint()
            start = savepoint.writes
        for write in history.writes[start:]:
            self.follow(write)

    def close(self) -> None:
        """Free the rows."""
        sandbox, self._sandbox, self._is_closed = self._sandbox, None, True
        if sandbox is not None and self._applied is not None:
            give_back(self.schema, self._encoding, sandbox)

    def check_schema(self, schema: Schema | None) -> None:
        """Raise NeedsServer unless this schema is that of the workspace, except for the driver's own tables."""
        if schema is not self._equal_schema:
            if schema is None or schema.user_objects != self.schema.user_objects:
                raise NeedsServer("the schema has changed")
            self._equal_schema = schema

    @property
    def has_old_server(self) -> bool:
        """Whether a node may have an SQLite before 3.53."""
        return not self._session.database.capabilities.has_exact_json_reals

    # DDL

    def define(self, statement: Statement) -> Flow[None]:
        """Run DDL, and add it to the journal. Raises NeedsServer, and SerializationError."""
        yield from self._with_sandbox(
            lambda sandbox: self._define(sandbox, statement, is_accepted=False)
        )
        self._journal.append(statement)
        self._applied = len(self._journal)

    def _define(self, sandbox: Sandbox, statement: Statement, *, is_accepted: bool) -> None:
        effect = sandbox.define(statement, is_accepted=is_accepted)
        for name in effect.made:
            self._dependencies.note_sources(name, effect.used)

    def own_schema(self) -> Flow[Schema]:
        """Return the schema after the DDL so far. Raises NeedsServer, and SerializationError."""
        answers = yield from self._with_sandbox(lambda sandbox: sandbox.describe())
        return replace(schema_from_rows(answers), tracked=self.schema.tracked)

    def whole_tables(self) -> Flow[frozenset[str]]:
        """Return the tables that the transaction has made, and all of whose rows are here."""
        return self._with_sandbox(lambda sandbox: sandbox.whole_tables)

    def is_intact(self, table: str) -> bool:
        """Return whether a table is one of the server, and all writes to it were given to the workspace."""
        return table in self.schema.tables and table not in self._disturbed

    def _with_sandbox(self, action: Callable[[Sandbox], T]) -> Flow[T]:
        """Call a function at the end of the journal. If that is interrupted, the sandbox is filled anew."""
        yield from self._catch_up()
        assert self._sandbox is not None
        self._applied = None
        try:
            result = action(self._sandbox)
        except NeedsServer:
            self._applied = len(self._journal)
            raise
        self._applied = len(self._journal)
        return result

    # Statements

    def run(
        self, run: Run, *, is_current: bool = False, read_options: CallOptions | None = None
    ) -> Flow[Attempt]:
        """Run a statement, and add it to the journal. Raises NeedsServer, and SerializationError.

        If it `is_current`, it sees all that others have committed so far. With `read_options` it fetches rows
        where such a read would; else at the leader.
        """
        self._work += _WORK_OF_STATEMENT
        # Else a loop that needs no server could not be cancelled.
        if self._work > WORK_BEFORE_PAUSE:
            yield from self._wait_for(())
        self._read_options = read_options
        if is_current and (self._fetched or run.observation is None):
            yield from self._fetch(())
        attempt = yield from self._run_with_fetches(run)
        if self._has_old_seed and (run.plan.shows is Shows.ROWS or attempt.error is not None):
            yield from self._fetch(())
        if self._dependencies.is_outdated(run, attempt) or self._may_be_lag(run, attempt):
            # Else one statement would see two times: a sum with money that was moved in between.
            yield from self.refresh()
            attempt = yield from self._run_with_fetches(run)
        if attempt.error is not None and self._history.has_pragma:
            self._applied = len(self._journal)
            raise NeedsServer("a PRAGMA may have deferred its foreign keys")
        if attempt.error is not None and not self._has_checked_schema:
            self._applied = len(self._journal)
            yield from self._fetch(())  # the constraint may be one of an old schema
            attempt = yield from self._run_with_fetches(run)
        if run.observation is not None:
            self._note(run, attempt)
            self._journal.append(run)
        self._applied = len(self._journal)
        return attempt

    def _may_be_lag(self, run: Run, attempt: Attempt) -> bool:
        """Return whether a write may have failed only since a follower lags. No commit would find that out."""
        if self._is_refreshed or not self._history.has_read_follower or run.plan.target is None:
            return False
        return attempt.error is not None or attempt.count < len(run.rows)

    def put_off(self, run: Run) -> None:
        """Add a write whose result is certain. It runs when a later statement needs the sandbox."""
        self._journal.append(run)

    def follow(self, write: Write) -> None:
        """Add a write that did not run here."""
        if write.definition is not None:
            self._journal.append(write.definition)
            self._disturbed.add(redefined_table(write.definition.tree))
        else:
            changed = write.changed()
            self._journal.append(Stale(changed, self._retries.pop(write, None)))
            self._disturbed.update(changed)

    def keep_for_retry(self, write: Write, run: Run) -> None:
        """Note how to run a write that may have to go to the server."""
        self._retries = {write: run}

    def raise_limits(self, cost: int) -> None:
        """Fetch more once dry runs have cost as much as so many rows, and try their writes again."""
        if (scale := scale_for(cost)) == self._scale:
            return
        self._scale, self._refused = scale, {}
        if not any(isinstance(each, Stale) and each.run for each in self._journal):
            return
        groups = [retried(each) for each in self._journal]
        self._applied = None
        self._savepoints = [sum(map(len, groups[:length])) for length in self._savepoints]
        self._journal = [entry for group in groups for entry in group]

    def _run_with_fetches(self, run: Run) -> Flow[Attempt]:
        rounds = 0
        while True:
            yield from self._catch_up()
            try:
                return self._attempt(run)
            except _Missing as missing:
                covers = missing.covers
            rounds += bool(covers)
            yield from self._wait_for(covers, rounds)

    def _attempt(self, run: Run) -> Attempt:
        """Run a statement with the covers that are at hand. If it returns, the caller has to set `_applied`."""
        sandbox, applied = self._sandbox, self._applied
        assert sandbox is not None
        self._applied = None
        try:
            if self._loading and self._loading[0] is run and self._loading[1] in self._fetched:
                self._load(sandbox, *self._loading)
            while (attempt := sandbox.run(run.plan, run.rows, run.reserved, run.readings)).missing:
                missing = dict.fromkeys(map(self._widened, attempt.missing))
                if unknown := [cover for cover in missing if not self._is_at_hand(cover)]:
                    raise _Missing(unknown)
                for cover in missing:
                    self._load(sandbox, run, cover)
        except SandboxLost:
            raise
        except (_Missing, NeedsServer):
            self._applied = applied
            raise
        return attempt

    def _load(self, sandbox: Sandbox, run: Run, cover: Cover) -> None:
        if self._work > WORK_BEFORE_PAUSE:
            raise _Missing
        rows = self._fetched[cover].rows
        self._loading = None if sandbox.load(cover, rows) else (run, cover)
        self._dependencies.note_loaded(cover)
        self._work += len(rows)
        if self._loading:
            raise _Missing

    # The journal

    def _catch_up(self) -> Flow[None]:
        """Bring the sandbox to the end of the journal. Raises SerializationError if a result is another now."""
        rounds: defaultdict[int, int] = defaultdict(int)  # by places in the journal
        while True:
            if self._is_closed:
                raise OperationalError(
                    "the transaction was rolled back, by another task, while this statement ran: it has no effect"
                )
            if self._sandbox is None:
                self._sandbox = take_sandbox(self.schema, self._encoding)
            if self._applied is None:
                self._rewind()
            if self._history.has_keys_off:
                self._sandbox.enforce_foreign_keys(False)
            assert self._applied is not None
            if (place := self._applied) == len(self._journal):
                return
            entry = self._journal[place]
            try:
                try:
                    self._apply(self._sandbox, entry)
                    self._applied = place + 1
                except _Missing as missing:
                    rounds[place] += bool(missing.covers)
                    yield from self._wait_for(missing.covers, rounds[place])
            except NeedsServer:
                assert isinstance(entry, Run)
                if entry.told is not None:  # it could run before others changed its rows
                    raise self._conflict(entry) from None
                changed = entry.changed or {each.name: None for each in entry.plan.written}
                self._journal[place] = Stale(changed, entry)

    def _rewind(self) -> None:
        if self._sandbox is not None:
            self._sandbox.reset()
        self._applied, self._loading = 0, None

    def _apply(self, sandbox: Sandbox, entry: Entry) -> None:
        self._work += _WORK_OF_STATEMENT
        if self._work > WORK_BEFORE_PAUSE:
            raise _Missing
        if isinstance(entry, Run):
            applied, attempt = self._applied, self._attempt(entry)
            if attempt.error is not None and entry.told is None:
                self._applied = applied  # a PRAGMA may have deferred its foreign keys
                raise NeedsServer("it fails here, but the transaction has accepted it")
            self._note(entry, attempt)
            self._work += len(entry.rows)
            return
        self._applied = None
        match entry:
            case Statement():
                self._define(sandbox, entry, is_accepted=True)
            case Stale(tables):
                sandbox.mark_stale(tables)
            case SavepointEntry("SAVEPOINT"):
                sandbox.savepoint()
            case SavepointEntry("RELEASE", depth):
                sandbox.release(depth)
            case SavepointEntry("ROLLBACK TO", depth):
                sandbox.rollback_to(depth)

    def _note(self, run: Run, attempt: Attempt) -> None:
        """Compare a result with what the program was told, and have the commit validate what it rests on."""
        assert run.observation is not None
        if run.told is None:
            run.told = Digest.of(attempt.told, run.observation.is_ordered)
        elif not run.told.matches(attempt.told):
            raise self._conflict(run)
        self._dependencies.note_result(run, attempt)

    def _conflict(self, run: Run) -> SerializationError:
        assert run.observation is not None
        return conflict(run.observation.statement, run.observation.access.read_set)

    # Savepoints, by their depth from 0

    def savepoint(self) -> None:
        """Set a savepoint."""
        self._journal.append(SavepointEntry("SAVEPOINT", len(self._savepoints)))
        self._savepoints.append(len(self._journal))

    def release(self, depth: int) -> None:
        """Remove a savepoint and those after it."""
        self._journal.append(SavepointEntry("RELEASE", depth))
        del self._savepoints[depth:]

    def rollback_to(self, depth: int) -> None:
        """Undo all after a savepoint, which stays. What the program has learned since is still validated."""
        del self._savepoints[depth + 1 :]
        start = self._savepoints[depth]
        if self._history.isolation is not Isolation.SERIALIZABLE:
            self._forget_from(start, depth)
            return
        for entry in self._journal[start:]:
            if isinstance(entry, Run):
                self._dependencies.note_undone(entry)
        self._journal.append(SavepointEntry("ROLLBACK TO", depth))
        self._savepoints[depth] = len(self._journal)

    def _forget_from(self, start: int, depth: int) -> None:
        """At READ COMMITTED undone statements promise nothing, so no validation runs them again."""
        del self._journal[start:]
        if self._sandbox is not None and self._applied is not None and self._applied > start:
            self._applied = None
            self._sandbox.rollback_to(depth)
            self._applied = start

    # Fetches

    def _widened(self, cover: Cover) -> Cover:
        """Return what to fetch for a cover. The children of a new parent need one fetch, not one each."""
        if len(cover.columns) < 2 or cover in self._fetched:
            return cover
        families: list[Family] = self.schema.keep(
            families_of, self._layouts[cover.table], self.schema
        )
        for family in families:
            if family.key == cover.columns:
                parent = self._fetched.get(family.parent_of(cover))
                if (
                    parent
                    and not parent.rows
                    and (wider := family.siblings_of(cover)) not in self._refused
                ):
                    return wider
        return cover

    def _is_at_hand(self, cover: Cover) -> bool:
        if cover in self._refused:
            raise NeedsServer(self._refused[cover])
        if cover not in self._fetched and (seed := self._history.seeds.get(cover)):
            self._store(cover, seed)
            self._has_old_seed |= not self._history.read_set.is_current(seed.time)
        return cover in self._fetched

    def _store(self, cover: Cover, fetched: Fetched) -> None:
        self._dependencies.watch(self._layouts[cover.table], cover, fetched)
        self._fetched[cover] = fetched

    def _store_all(self, found: Mapping[Cover, list[Row] | str], time: int) -> None:
        for cover, rows in found.items():
            if isinstance(rows, str):
                self._refused[cover] = rows
            elif cover not in self._fetched:  # another task may have been faster
                self._store(cover, Fetched(rows, time))

    def _wait_for(self, covers: Sequence[Cover], rounds: int = 0) -> Flow[None]:
        if rounds > _MOST_ROUNDS:  # with a clock in a key, each run asks for another row
            raise NeedsServer("its rows lead to ever more rows")
        self._work = 0
        if not covers:
            yield Sleep(0)
            return
        if len(covers) > _MOST_COVERS:
            raise NeedsServer("it uses too many rows")
        siblings = (each for cover in covers for each in self._history.seeds.take_siblings(cover))
        wanted = dict.fromkeys([*covers, *siblings])
        yield from self._fetch([cover for cover in wanted if cover not in self._fetched])

    def _fetch(self, covers: Sequence[Cover]) -> Flow[None]:
        """Fetch covers. The same request asks whether anything that the transaction has seen is newer."""
        session, read_set = self._session, self._history.read_set
        probes = [] if read_set.is_empty else [read_set.probe()]
        limits = limits_for(len(covers) or 1, self._scale)
        items = [versions.CLOCK, *self._items(covers, limits), *probes]
        clock, *results = yield from self._send(items, covers)
        found = yield from unpack_covers(covers, results)
        time = self.time = session.database.clock.read(clock)
        if probes:
            read_set.confirm(results.pop(), time)
            self._has_old_seed = False
        read_set.add({}, time)
        self._store_all(found, time)
        self.check_schema((yield from current_schema(session)))

    def _send(self, items: Sequence[Item], covers: Sequence[Cover]) -> Flow[Sequence[Result]]:
        session, options = self._session, self._read_options
        if options is not None and covers and not self._is_refreshed:
            results = yield from ask_follower(session, items, options)
            if results is not None:
                self._history.note_follower_read()
                return results
        send = partial(send_query, session)
        # Without a version table, the clock would fail the fetch too.
        is_small = len(covers) == 1 and covers[0].columns and session.database.clock.latest
        results = (yield from send_as_one(send, items) if is_small else send(items)).results
        check_version(session, results[0])
        self._history.schemas.note_version(results[0])
        if results[0].error is not None and not self._has_checked_schema:
            session.database.schema_cache.doubt()  # nor does the clock tell its version then
        self._has_checked_schema = True
        return results

    def _items(self, covers: Iterable[Cover], limits: Limits) -> list[Item]:
        capabilities = self._session.database.capabilities
        return [
            fetch_item(self._layouts[each.table], each, limits, capabilities) for each in covers
        ]

    # Validation

    def refresh(self) -> Flow[None]:
        """Fetch all covers again. Raises SerializationError if a result of the transaction is another then."""
        read_set = self._history.read_set
        items = [versions.CLOCK, read_set.probe(), *self.refetch()]
        clock, probed, *results = (yield from send_query(self._session, items)).results
        time = self._session.database.clock.read(clock)
        yield from self.revalidate(results, time)
        read_set.confirm(probed, time)

    def refetch(self) -> list[Item]:
        """Return the statements whose results `revalidate` takes."""
        return self._items(self._fetched, FOR_VALIDATION)

    def revalidate(self, results: Sequence[Result], time: int) -> Flow[None]:
        """Run the journal on the covers of this time. Raises SerializationError if a result is another."""
        old = self._fetched
        found = yield from unpack_covers([*old], results)
        changed = yield from changed_tables(self._layouts, old, found)
        if old is not self._fetched:  # another task has refreshed them meanwhile
            changed = None
        applied, self._applied = self._applied, None
        self._fetched, self.time, self._is_refreshed = {}, time, True
        self._dependencies.forget_covers(time)
        self._store_all(found, time)
        if changed == set():
            self._applied = applied
        if self._applied is None:
            self._dependencies.forget_loaded()
        if changed and applied == len(self._journal) and self._shows_same(changed):
            self._rewind()  # the journal runs only if another statement follows
        else:
            yield from self._catch_up()
        self._history.renew_local_observations(time)

    def _shows_same(self, changed: Iterable[str]) -> bool:
        """Return whether no result rests on the values of these tables, as after increments."""
        # ROLLBACK TO would let the success of a write rest on them.
        return not (self._savepoints or any(map(self._dependencies.has_shown, changed)))
