"""Idempotency keys prevent a retried write from being applied twice, using one row per writer.

A key consists of a *slot* and a sequence number. A process uses one slot per concurrent write, and
reuses the slot once the outcome is known, unless it has been idle for a few seconds. The slot's row
stores the last sequence number, and a write fails unless its own number is higher.

To clean up after exited processes, the database counts *generations*. Each key carries the latest
generation known to its process. When a generation expires, its rows are deleted and its keys are
rejected permanently, so even a very late request cannot be applied twice. Wall clocks only decide
when a generation ends; at worst, a wrong clock makes an outcome unknown.

A database copied without the system tables contains the writes but not their keys. To detect this,
the high bits of the generation hold a random *epoch*, and keys from other epochs are rejected.

A slot's row also stores its write's RETURNING rows, which the application may have deleted. Once
the outcome is known, the process's next write clears them, even if it uses another slot.

All nodes accept the same keys, even if a trigger has rejected a write on only some nodes: the next
sequence number is higher everywhere, and generations only change in requests that contain no
application SQL.
"""

import os
import time
from dataclasses import dataclass
from typing import Any

from pyrqlite._plan.binding.system_table_names import GENERATION, IDEMPOTENCY_KEYS
from pyrqlite._plan.packing.captured_returning import CAPTURED_TEXT
from pyrqlite._protocol.messages import WireStatement
from pyrqlite._protocol.sql_errors import fail_with
from pyrqlite._runtime.fork_safety import with_lock
from pyrqlite._sql.minify import one_line

GENERATION_SECONDS = 600
KEPT_GENERATIONS = 12
# A generation also ends after this many renewals, in case the clients' clocks stand still.
MAX_RENEWALS = 10_000
# A generation that a wrong clock has dated in the future gets the current date after this many
# renewals. If that happened at once, clocks that keep disagreeing would race through generations.
_DOUBTFUL_RENEWALS = 5
# A slot that has been idle this long is not reused. The process may have been suspended and cloned
# from a VM snapshot, and clones that share a slot would use up each other's keys. Idle time is
# measured by the wall clock, because only that clock reveals a suspension.
IDLE_SLOT_SECONDS = 5

# How many slots one write clears, which keeps the statement within SQLite's expression depth.
_MAX_CLEARED = 100

# The low bits of a generation are a counter, which lasts for 300 years.
_COUNT_BITS = 24
_EPOCH_BITS = 28

_CURRENT = f"(SELECT number FROM {GENERATION})"
_LAST_EXPIRED = f"{_CURRENT} - {KEPT_GENERATIONS}"
# The parameters are the slot, the sequence number and the generation.
_IS_OF_EPOCH = f"?3 >> {_COUNT_BITS} = {_CURRENT} >> {_COUNT_BITS}"
_IS_UNUSED = f"?2 > coalesce((SELECT sequence FROM {IDEMPOTENCY_KEYS} WHERE slot = ?1), 0) AND ?3 > {_LAST_EXPIRED}"
# Unlike an upsert, REPLACE always sets last_insert_rowid(), so the value is the same on all nodes.
# A value left by an earlier write would be missing on a node that has restarted since.
_REPLACE = f"REPLACE INTO {IDEMPOTENCY_KEYS}"
_NO_COUNTS = "'[-1,null]'"
_ROW = f"VALUES (?1, iif({_IS_OF_EPOCH}, ?3, NULL), iif({_IS_UNUSED}, ?2, NULL), {_NO_COUNTS})"
_USE = f"{_REPLACE} {_ROW}"
OTHER_EPOCH = f"NOT NULL constraint failed: {IDEMPOTENCY_KEYS}.generation"
REFUSED = f"NOT NULL constraint failed: {IDEMPOTENCY_KEYS}.sequence"
_INVALIDATE = (
    f"REPLACE INTO {IDEMPOTENCY_KEYS} SELECT ?1, ?3, ?2, NULL WHERE {_IS_OF_EPOCH} AND {_IS_UNUSED}"
)
# A group commit checks each distinct generation only once.
_ASSERT_GENERATION = one_line(f"""
    SELECT {fail_with("old key")} WHERE ({_IS_OF_EPOCH} AND ?3 > {_LAST_EXPIRED}) IS NOT 1
""")
_READ_COUNTS = f"SELECT counts FROM {IDEMPOTENCY_KEYS} WHERE slot = ? AND sequence = ?"
_FIRST_GENERATION = (
    f"INSERT INTO {GENERATION} SELECT ?, ?, 0 WHERE NOT EXISTS (SELECT 1 FROM {GENERATION})"
)
_NEXT_GENERATION = one_line(f"""
    UPDATE {GENERATION} SET number = number + 1, began = ?1, renewals = 0
    WHERE ?1 >= began + {GENERATION_SECONDS} OR renewals >= {MAX_RENEWALS}
""")
_DELETE_EXPIRED = one_line(f"""
    DELETE FROM {IDEMPOTENCY_KEYS}
    WHERE (SELECT renewals FROM {GENERATION}) = 0 AND generation <= {_LAST_EXPIRED}
""")
_COUNT_RENEWAL = one_line(f"""
    REPLACE INTO {GENERATION}
    SELECT number, iif(renewals < {_DOUBTFUL_RENEWALS}, began, min(began, ?)), renewals + 1
    FROM {GENERATION}
""")


def renewal(leader_time: int | None) -> list[WireStatement]:
    """Return the statements that start a new generation when it is due.

    The last result reports the current generation as its rowid, so no read permission is needed.
    `leader_time`, in microseconds, keeps a client whose clock is behind from backdating it.
    """
    now = int(time.time())
    epoch = _random_bits(_EPOCH_BITS)
    first = (epoch << _COUNT_BITS) | 1
    return [
        [_FIRST_GENERATION, first, now],
        [_NEXT_GENERATION, now],
        _DELETE_EXPIRED,
        [_COUNT_RENEWAL, max(now, (leader_time or 0) // 1_000_000)],
    ]


@dataclass(eq=False, slots=True)
class IdempotencyKey:
    """Identifies one write across its retries."""

    slot: int
    sequence: int
    generation: int
    # None until the outcome is known. After that, a later write may reuse the slot's row.
    is_applied: bool | None = None
    # Whether the write stores RETURNING rows, and the earlier keys whose rows it clears.
    has_rows: bool = False
    clears: tuple[IdempotencyKey, ...] = ()

    def use(self) -> WireStatement:
        """Return the statement that stores this key.

        It fails with OTHER_EPOCH, or with REFUSED if the key is used up or has expired.
        """
        sql = f"{self._replace_clause()} {_ROW}" if self.clears else _USE
        return [sql, self.slot, self.sequence, self.generation]

    def _replace_clause(self) -> str:
        """Return the SQL before this key's VALUES, which also removes the rows of `clears`."""
        others = [key for key in self.clears if key.slot != self.slot]
        if not others:
            return _REPLACE

        # A slot that has a newer key may belong to a write whose outcome is still unknown.
        keys = " OR ".join(f"slot = {key.slot} AND sequence = {key.sequence}" for key in others)
        columns = f"slot, generation, sequence, {_NO_COUNTS}"
        return f"{_REPLACE} SELECT {columns} FROM {IDEMPOTENCY_KEYS} WHERE {keys} UNION ALL"

    def use_in_group(self) -> tuple[WireStatement, str]:
        """Return the equivalent of `use` for a group commit, as two statements.

        The first checks the generation, and can be shared by the members of the group. The second
        stores this key.
        """
        slot = self.slot
        sequence = self.sequence
        is_used = f"EXISTS (SELECT 1 FROM {IDEMPOTENCY_KEYS} WHERE slot = {slot} AND sequence >= {sequence})"
        row = f"{slot}, {self.generation}, iif({is_used}, NULL, {sequence}), {_NO_COUNTS}"

        check: WireStatement = [_ASSERT_GENERATION, 0, 0, self.generation]
        return check, f"{self._replace_clause()} VALUES ({row})"

    def store_counts(self, makes_rowid: bool) -> WireStatement:
        """Return SQL that stores the preceding statement's row count and rowid with this key.

        The client reads them back if the response is lost.
        """
        # With several rows, the last rowid depends on the insertion order on each node.
        rowid = "iif(changes() = 1, last_insert_rowid(), NULL)" if makes_rowid else "NULL"
        update = f"UPDATE {IDEMPOTENCY_KEYS} SET counts = json_array(changes(), {rowid})"
        return f"{update} WHERE slot = {self.slot}"

    def store_rows(self) -> list[WireStatement]:
        """Return statements that store the counts and captured RETURNING rows, then return them.

        These are separate statements because rqlite 10.2.7 continues, and commits, after a failure in
        a statement that returns rows.
        """
        self.has_rows = True
        stored = f"json_array(changes(), NULL)||char(10)||{CAPTURED_TEXT}"
        return [
            f";UPDATE {IDEMPOTENCY_KEYS} SET counts = {stored} WHERE slot = {self.slot}",
            f"UPDATE {IDEMPOTENCY_KEYS} SET sequence = sequence WHERE slot = {self.slot} RETURNING counts",
        ]

    def invalidate(self) -> list[WireStatement]:
        """Return the statements that consume this key and read its stored counts.

        The counts are NULL if the write was not applied. No row is returned if the key has expired.
        """
        return [
            [_INVALIDATE, self.slot, self.sequence, self.generation],
            [_READ_COUNTS, self.slot, self.sequence],
        ]


class IdempotencyKeys:
    """Issues this process's idempotency keys. This class is thread-safe.

    It keeps the slots that are free for reuse, and the latest generation that the server reported.
    """

    _lock: Any

    def __init__(self) -> None:
        self.generation = 0
        self._renewed_at: float | None = None
        self._free: list[tuple[IdempotencyKey, float]] = []  # (last key, release time) per slot
        self._with_rows: set[IdempotencyKey] = set()  # their outcome is known
        with_lock(self, lambda keys: keys._free.clear())

    def needs_renewal(self) -> bool:
        """Return whether to send a `renewal` before the next key is taken."""
        renewed_at = self._renewed_at
        # monotonic() may stand still while a machine sleeps.
        return renewed_at is None or abs(time.time() - renewed_at) >= GENERATION_SECONDS

    def set_generation(self, generation: int) -> None:
        """Record the generation returned by a `renewal`."""
        now = time.time()
        self.generation = generation
        self._renewed_at = now

    def expire(self) -> None:
        """Force a `renewal` before the next write."""
        self._renewed_at = None

    def take(self) -> IdempotencyKey:
        """Return the key for a new write, reusing a free slot if possible.

        The slot is not used again until `release` reports the write's outcome.
        """
        generation = self.generation
        try:
            last, released_at = self._free.pop()
            while abs(time.time() - released_at) >= IDLE_SLOT_SECONDS:
                last, released_at = self._free.pop()
        except IndexError:
            last = None

        # A slot from another epoch cannot be reused.
        if last is None or last.generation >> _COUNT_BITS != generation >> _COUNT_BITS:
            last = IdempotencyKey(_random_bits(63), 0, generation)

        # Use a random increment, so that clones of a VM do not generate the same key.
        sequence = last.sequence + 1 + int.from_bytes(os.urandom(3))

        # Never lower a slot's generation. Its row would then be deleted while the slot's earlier
        # keys are still accepted, and one of those writes could be applied again.
        key = IdempotencyKey(last.slot, sequence, max(last.generation, generation))

        if self._with_rows:
            key.clears = tuple(self._with_rows.copy())[:_MAX_CLEARED]
        return key

    def release(self, key: IdempotencyKey, *, is_applied: bool) -> None:
        """Record the outcome of a write, and free its slot."""
        key.is_applied = is_applied
        if key.clears:
            if is_applied:
                self._with_rows.difference_update(key.clears)
            key.clears = ()  # or each key would keep its predecessors in memory
        if is_applied and key.has_rows:
            self._with_rows.add(key)
        self._free.append((key, time.time()))


def _random_bits(count: int) -> int:
    return int.from_bytes(os.urandom(8)) >> (64 - count)
