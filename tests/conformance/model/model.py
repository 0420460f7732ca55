"""The transaction specification: which outcomes a client may observe.

The database is a list of committed states. A state *explains* a transaction if SQLite, starting
from that state, produces the same outcome for every step.

- When a writing transaction commits, the newest state must explain it. The result becomes the next
  state.
- After each step, some state from the transaction's lifetime must explain it, even if it never
  commits. An implicit transaction may mix states, but must not commit if it does. The same applies
  to any transaction after external DDL, which bumps no version.
- At READ COMMITTED, each read is explained separately unless the transaction wrote the row. Results
  undone by ROLLBACK TO need not stay valid, as in a lock-based database.
- A lone client never gets SerializationError at any isolation level: a conflict requires a
  concurrent write. However, external DDL or a restore may cause one later schema conflict per
  client. An INSERT may also conflict if another client's uncommitted INSERT takes its generated
  key.
- A conflict is *needless* if the newest state explains the transaction, and nobody has altered a
  table that its statements name. Needless conflicts must be rare.
- A generated key exceeds all existing keys, except keys that other clients committed after the
  transaction's first INSERT. Its first key in a table also exceeds those, if it has read that table
  since. Keys undone by ROLLBACK TO may be reused. The first INSERT may return a key based on an
  earlier state, but that key must not be committed.
- The driver may report `lastrowid`, `last_insert_rowid()` or `changes()` as unknown, except after
  an INSERT with an INTEGER PRIMARY KEY.
- A `sqlite3` transaction holds the database lock from its first write. Other writers get "database
  is locked" unless they use the queue or bypass the driver. As in SQLite, a failed write may keep
  the lock. A restore may release it. BEGIN IMMEDIATE takes the same lock in any mode.
- With a replica, a transaction's lifetime starts at the replica's state, provided that state
  includes all client writes. A stale state cannot explain an error in the first write, or any
  result under the lock.
- TEMP tables take part in their connection's transactions. Writing to them takes no lock. A
  transaction that writes nothing else is read-only, so an earlier state may explain its commit.
- Until a replica polls, a commit may miss an external restore that undoes only a few external
  writes, which do not move the watermark. The state before it must then explain the transaction.
- After an external write to an untracked table, any transaction may mix states, and may commit if
  it is read-only. The rule for writing transactions still applies.
- A lost response changes no outcome, except that a write outside a transaction may report its
  `rowcount` and `lastrowid` as unknown.
- A restore replaces the idempotency keys. If the process's next write loses its response, the driver
  cannot tell which came first, and may raise OutcomeUnknownError. That write must not be applied.
- Any other error that SQLite does not raise is a difference.
"""

import re
from collections import Counter

from tests.conformance.model.oracle import Oracle, altered_tables, contents, contents_of, keys_in
from tests.conformance.model.program import LOCKING_MODES, READ_PRIVATE, Difference, Mode, Outcome
from tests.support.generators.steps import Step

COMPARED = ("error", "rows", "columns", "rowcount", "lastrowid", "in_transaction", "private_rows")
Event = tuple[Step, Outcome]


def _is_write(step: Step) -> bool:
    return bool(step.sql) and step.call != "begin" and not step.is_read


class MissedRestore(Exception):
    """A commit has missed a restore, as documented. The model cannot predict the data after it."""


class Model:
    """Judges the steps of one client. All clients share `states` and `counts`."""

    def __init__(self, mode: Mode, fk: bool, states: list[bytes], counts: Counter[str]) -> None:
        self.mode = mode
        self.states = states
        self.counts = counts
        self.oracle = Oracle(mode, fk)
        self.knows_functions = True  # false after steps that SQLite could not follow
        self.has_met_outside_ddl = False  # during the open transaction
        self.has_met_untracked_write = False  # during the open transaction
        self.has_rival_for_keys = False  # during the open transaction
        self.has_met_restore = False  # during the open transaction
        self.has_stale_keys = False  # from a restore until the process's next successful write
        self.silently_replaced: int | None = None  # the state before a restore that may be missed
        self._has_refused_write = False  # during the open transaction
        self._events: list[Event] = []  # of the open transaction
        self._undone: list[list[Event]] = []  # the events undone by each ROLLBACK TO
        self._inserts: list[Event] = []  # INSERTs with generated keys, even if undone
        self._outdated: list[Event] = []  # INSERTs with keys based on an earlier state
        self.file_state: int | None = None  # the oldest state that the replica may show
        self._began = 0  # the newest state when the transaction began
        self._first = 0  # `_began`, or the replica's state at that time
        self._functions = (0, 0)  # last_insert_rowid() and changes() at that time
        self._loaded: int | None = None  # the state on which the oracle has run `_events`

    @property
    def _newest(self) -> int:
        return len(self.states) - 1

    @property
    def _is_immediate(self) -> bool:
        return bool(self._events) and self._events[0][0].sql == "immediate"

    @property
    def may_have_lock(self) -> bool:
        has_tried = self._has_refused_write or any(_is_write(step) for step, _ in self._events)
        return self._is_immediate or (
            self.mode in LOCKING_MODES and bool(self._events) and has_tried
        )

    @property
    def has_lock(self) -> bool:
        events = (event for event in self._events if not event[0].writes_private)
        has_written = any(step.is_write and not observed.error for step, observed in events)
        has_locked = self._is_immediate or (self.mode in LOCKING_MODES and has_written)
        return has_locked and not self.has_met_restore

    def judge_locked(self, step: Step, observed: Outcome) -> bool:
        """Like `judge`, for "database is locked" while another client has the lock."""
        is_applied_now = not self._events or step.call == "commit"
        if not (is_applied_now and self._may_have_written(step)):
            raise Difference("locked without a write", f"{step}\n{observed}")
        self.counts["locked"] += 1
        self.knows_functions = False
        return bool(self._events)

    def judge(self, step: Step, observed: Outcome) -> bool:
        """Raise Difference if the outcome is wrong. Return whether the transaction has failed."""
        if not self._events:
            self._began, self._functions = self._newest, self.oracle.functions
            self._first = self._began if self.file_state is None else self.file_state
            self.has_met_outside_ddl, self.has_met_restore, self._undone = False, False, []
            self.has_rival_for_keys, self._inserts, self._outdated = False, [], []
            self._has_refused_write = False
            self.has_met_untracked_write = False
            self.silently_replaced = None
        if observed.error in ("SerializationError", "UniqueConflictError"):
            self._judge_conflict(step, observed)
            return True
        may_be_unknown = observed.has_lost_response and self.has_stale_keys
        if observed.error == "OutcomeUnknownError" and may_be_unknown:
            self.counts["unknown outcomes"] += 1
            self.knows_functions = False
            return True
        if observed.error == "NotSupportedError" and step.uses_state:
            self._judge_unknown(step, observed)
            return False
        difference = self._explain(self._newest, step, observed)
        while difference and self._forget_reused_key(difference):
            difference = self._explain(self._newest, step, observed)
        if difference is None:
            self._judge_keys(step, observed)
            self.knows_functions |= self.oracle.has_inserted_key
            if not self.oracle.db.in_transaction and self._may_have_written(step):
                self.states.append(self.oracle.db.serialize("main"))
                self._loaded = self._newest
        elif not self._is_explained_earlier(step, observed):
            self._stop_at_missed_restore(step, observed)
            if not self._may_mix_states(step, observed):
                raise Difference(difference.kind, f"{difference.detail}\nnoticed at {step}")
            self.counts["mixed states"] += 1
            self.knows_functions = False
        if observed.error and (step.call == "commit" or not self.oracle.db.in_transaction):
            return bool(self._events) or observed.in_transaction
        if observed.in_transaction:
            self._remember(step, observed)
        else:
            if not self.oracle.db.in_transaction:
                self.oracle.keep_temporary()
            self.counts["commits"] += bool(self._events) and step.call == "commit"
            self._events = []
        return False

    def roll_back(self) -> None:
        self._events, self._loaded = [], None
        self.oracle.has_inserted_key = False

    def _remember(self, step: Step, observed: Outcome) -> None:
        if not self._events and step.call != "begin":
            self._events.append(
                (Step(step.client, "begin", "implicit"), Outcome(in_transaction=True))
            )
        if self.mode == "read committed" and step.is_read:
            write, outcome = self._events[-1]
            if not (write.sql == step.rereads and outcome.rowcount):
                return
        if step.sql.startswith("ROLLBACK TO") and not observed.error:
            if self.mode == "read committed":
                self._forget(self._since_savepoint())
            else:
                self._undone.append(self._since_savepoint())
        self._events.append((step, observed))
        if step.keys:
            self._inserts.append((step, observed))

    def _since_savepoint(self) -> list[Event]:
        savepoints = []
        for place, (step, observed) in enumerate(self._events):
            if step.sql.startswith("SAVEPOINT"):
                savepoints.append(place)
            elif step.sql.startswith("RELEASE") and not observed.error:
                savepoints.pop()
        return self._events[savepoints[-1] + 1 :]

    def _forget(self, events: list[Event]) -> None:
        self._events = [event for event in self._events if id(event) not in map(id, events)]
        self.knows_functions = False

    def _forget_reused_key(self, difference: Difference) -> bool:
        """Discard undone steps that SQLite cannot replay because another row now has their generated key."""
        for events in self._undone:
            for step, observed in events:
                if difference.detail.startswith(str(step)) and self._is_reused(
                    step, observed, difference
                ):
                    self.counts["reused keys"] += 1
                    self._undone.remove(events)
                    # A query may have shown that key as last_insert_rowid().
                    shown = [
                        event for event in self._events if event[0].uses_state and event[0].is_read
                    ]
                    self._forget(events + shown)
                    return True
        return False

    def _is_reused(self, step: Step, observed: Outcome, difference: Difference) -> bool:
        if step.keys is None:
            return False
        table = step.keys.table
        # An INSERT with a conflict clause does not fail: it skips or changes the other row.
        added = set(keys_in(self.states[-1], table)) - set(keys_in(self.states[self._first], table))
        return (
            f"UNIQUE constraint failed: {table}.id'" in difference.detail
            or not added.isdisjoint(observed.keys)
        )

    def _may_have_written(self, step: Step) -> bool:
        steps = [step, *(earlier for earlier, _ in self._events)]
        return any(map(_is_write, steps))

    def _explain(self, state: int, step: Step, observed: Outcome) -> Difference | None:
        events = [(step, observed)]
        if self._loaded != state:
            self.oracle.load(self.states[state], self._functions)
            events = self._events + events
        differences = [self._compare(*event) for event in events]
        difference = next(filter(None, differences), None)
        self._loaded = None if difference else state
        return difference

    def _compare(self, step: Step, observed: Outcome) -> Difference | None:
        truth = self.oracle.run(step, observed.keys)
        if step.call == "queue" and not observed.error:
            return None  # errors in queued writes are not reported
        if observed.has_lost_response and not observed.in_transaction:
            self.oracle.has_inserted_key = False
            if observed.rowcount == -1:
                truth = truth._replace(rowcount=-1)
        if observed.lastrowid is None and not self.oracle.has_inserted_key:
            truth = truth._replace(lastrowid=None)
        if not self.knows_functions and not self.oracle.has_inserted_key:
            truth = truth._replace(lastrowid=observed.lastrowid)
        if truth.error and (step.call == "commit" or not truth.in_transaction):
            truth = truth._replace(in_transaction=observed.in_transaction)  # it has failed
        if truth.in_transaction and not (observed.in_transaction or self._events):
            # A statement that neither reaches the cluster nor changes a TEMP table leaves nothing
            # to validate or undo, so it need not begin the implicit transaction.
            is_local_read = step.sql == READ_PRIVATE
            if is_local_read or (step.writes_private and truth.error):
                self.oracle.db.execute("ROLLBACK")
                truth = truth._replace(in_transaction=False)
        for name in COMPARED:
            if getattr(observed, name) != getattr(truth, name):
                kind = f"{observed.error or 'success'} for {truth.error or 'success'}"
                detail = f"{step}\ndriver: {observed}\nSQLite: {truth}"
                return Difference(f"{kind if name == 'error' else name} of {step.call}", detail)
        return None

    def _oldest(self, step: Step, observed: Outcome) -> int:
        """Return the oldest state that may explain a step."""
        is_first_error = step.is_write and observed.error and len(self._events) <= 1
        return self._began if is_first_error or self.has_lock else self._first

    def _is_explained_earlier(self, step: Step, observed: Outcome) -> bool:
        if self.mode == "read committed" and step.is_read and len(self._events) <= 1:
            return False
        for state in reversed(range(self._oldest(step, observed), self._newest)):
            if self._explain(state, step, observed) is None and (
                self.oracle.db.in_transaction
                or contents(self.oracle.db.execute) == contents_of(self.states[state])
            ):
                return True
        self._loaded = None
        return False

    def _stop_at_missed_restore(self, step: Step, observed: Outcome) -> None:
        if step.call != "commit" or self.silently_replaced != self._newest - 1:
            return
        if self._explain(self._newest - 1, step, observed) is None:
            raise MissedRestore

    def _may_mix_states(self, step: Step, observed: Outcome) -> bool:
        if self.has_met_untracked_write and step.call == "commit" and not observed.error:
            return not any(
                earlier.is_write and not result.error for earlier, result in self._events
            )
        if self._oldest(step, observed) == self._newest or not (
            observed.in_transaction or observed.error
        ):
            return False
        if not self._events:
            return False
        is_strict = self._events[0][0].sql != "implicit" and self.mode != "read committed"
        if is_strict and not (self.has_met_outside_ddl or self.has_met_untracked_write):
            return False
        if step.is_read and all(earlier.is_read for earlier, _ in self._events[1:]):
            # Without uncommitted writes, the result must still match some committed state.
            self.oracle.load(self.states[-1], self._functions)
            begin, _ = self._events[0]
            self.oracle.run(begin, ())  # in some modes, a read does not begin a transaction
            return self._compare(step, observed) is None
        return True

    def _judge_conflict(self, step: Step, observed: Outcome) -> None:
        is_for_key = self.has_rival_for_keys and any(
            earlier.keys
            and (earlier.sql[:40] in observed.message or earlier.keys.query in observed.message)
            for earlier, _ in self._events
        )
        if self._first == self._newest and not is_for_key:
            raise Difference("conflict of a lone client", f"{step}\n{observed.message}")
        self.counts["conflicts"] += 1
        if self._explain(self._newest, Step(step.client, "commit"), Outcome()) is None:
            kind = "schema conflicts" if self._names_altered_table(step) else "needless conflicts"
            self.counts[kind] += 1
        self.knows_functions = False

    def _names_altered_table(self, step: Step) -> bool:
        sql = " ".join([step.sql, *(earlier.sql for earlier, _ in self._events)])
        altered = altered_tables(self.states[self._first], self.states[-1])
        return not altered.isdisjoint(re.findall(r"\w+", sql))

    def _judge_unknown(self, step: Step, observed: Outcome) -> None:
        if step.call == "execute" and self.oracle.has_inserted_key and self._loaded is not None:
            raise Difference("refusal", f"{step}\n{observed.message}")
        self.counts["unknown functions"] += 1
        self.knows_functions &= step.is_read
        if observed.in_transaction and not self._events:
            self.judge(Step(step.client, "begin", "implicit"), Outcome(in_transaction=True))
        self._has_refused_write |= _is_write(step)

    def _judge_keys(self, step: Step, observed: Outcome) -> None:
        if step.call == "commit" and not observed.error:
            for event in self._outdated:
                if event in self._events:
                    raise Difference("order of keys", f"{event[0]}\n{event[1].keys} committed")
        new = [key for key in observed.keys if key is not None]
        if not (step.keys and new):
            return
        table, highest = step.keys.table, self.oracle.highest_key
        inserts = [
            insert
            for earlier, insert in self._inserts
            if earlier.keys and earlier.keys.table == table
        ]
        own = [key for insert in inserts for key in insert.keys if key is not None]
        if inserts and self._first != self._newest:
            highest = min(
                highest, max(own[-1:] or keys_in(self.states[self._first], table), default=0)
            )
        elif self._began != self._newest and self._may_have_prefetched(table):
            highest = min(highest, max(keys_in(self.states[self._began], table), default=0))
        if new[0] <= highest:
            # AUTOINCREMENT also consumes keys for skipped rows. No client has seen these keys, so
            # they may be reused.
            seen = {key for state in self.states for key in keys_in(state, table)}.union(own)
            seen |= {key for (key,) in self.oracle.db.execute(f"SELECT id FROM {table}")} - set(new)
            highest = max((key for key in seen if key <= highest), default=0)
        if [highest, *new] == sorted({highest, *new}):
            return
        if not (observed.in_transaction and self._is_outdated(table, new)):
            raise Difference("order of keys", f"{step}\n{new} after {highest}")
        self.counts["outdated keys"] += 1
        self._outdated.append((step, observed))

    def _may_have_prefetched(self, table: str) -> bool:
        """Return whether an earlier INSERT may have reserved keys of `table` that are still usable."""
        for step, observed in reversed(self._events):
            if step.is_insert:
                return True
            if step.is_read and f"FROM {table}" in step.sql and observed.rows and not self.has_lock:
                break
        return False

    def _is_outdated(self, table: str, new: list[int]) -> bool:
        """Return whether all higher keys belong to rows committed concurrently by other clients."""
        added = {key for state in self.states[self._first :] for key in keys_in(state, table)}
        added -= set(keys_in(self.states[self._first], table))
        higher = self.oracle.db.execute(f"SELECT id FROM {table} WHERE id > ?", new[:1])
        return (
            new == sorted(set(new))
            and max(added, default=0) >= new[0]
            and {key for (key,) in higher} <= added.union(new)
        )
