"""Idempotency keys, which keep a retried write from being applied twice. They take one row for each writer.

A key is a slot and a sequence number. A process has a slot for each write that it runs at the same time, and uses
it again when it knows the outcome, unless it was idle for some seconds. The row of a slot has its last key. A write
fails unless its number is larger.

The rows of processes that have ended must go. So the database counts generations, and each key names the one that
its process has last heard of. When a generation expires, its rows are deleted and its keys are refused for ever.
So a request is never applied twice, however late it is. Clocks only decide when a generation ends: at worst a wrong
one makes an outcome unknown.

A copy of the database without the driver's tables has the writes, but not their keys. So the high bits of the first
generation are a random *epoch*, and keys of other epochs are refused too.

All nodes decide alike, even if a trigger has refused a write on some: the next number is larger on all of them, and
generations change only in requests that have no statement of the user.
"""

from __future__ import annotations

import os
import time
from dataclasses import dataclass
from typing import Any

from pyrqlite._fork_safety import with_lock
from pyrqlite._plan.binding.system_table_names import GENERATION, IDEMPOTENCY_KEYS
from pyrqlite._plan.packing.captured_returning import CAPTURED_TEXT
from pyrqlite._protocol.messages import WireStatement
from pyrqlite._protocol.sql_errors import fail_with
from pyrqlite._sql.minify import one_line

GENERATION_SECONDS = 600
KEPT_GENERATIONS = 12
# This ends a generation that a clock from the future has begun.
MAX_RENEWALS = 10_000
# A slot that was idle for so long is dropped. The process may have been restored from a snapshot, and its copies
# would use up each other's keys. Only the wall clock shows such a pause.
IDLE_SLOT_SECONDS = 5

# The low bits of a generation count. That is enough for 300 years.
_COUNT_BITS = 24
_EPOCH_BITS = 28

_CURRENT = f"(SELECT number FROM {GENERATION})"
_LAST_EXPIRED = f"{_CURRENT} - {KEPT_GENERATIONS}"
# The parameters are the slot, the sequence number and the generation.
_IS_OF_EPOCH = f"?3 >> {_COUNT_BITS} = {_CURRENT} >> {_COUNT_BITS}"
_IS_UNUSED = f"?2 > coalesce((SELECT sequence FROM {IDEMPOTENCY_KEYS} WHERE slot = ?1), 0) AND ?3 > {_LAST_EXPIRED}"
# Unlike an upsert, REPLACE always sets last_insert_rowid(). That of an earlier write is lost when a node restarts.
_USE = one_line(f"""
    REPLACE INTO {IDEMPOTENCY_KEYS}
    VALUES (?1, iif({_IS_OF_EPOCH}, ?3, NULL), iif({_IS_UNUSED}, ?2, NULL), '[-1,null]')
""")
OTHER_EPOCH = f"NOT NULL constraint failed: {IDEMPOTENCY_KEYS}.generation"
REFUSED = f"NOT NULL constraint failed: {IDEMPOTENCY_KEYS}.sequence"
_INVALIDATE = (
    f"REPLACE INTO {IDEMPOTENCY_KEYS} SELECT ?1, ?3, ?2, NULL WHERE {_IS_OF_EPOCH} AND {_IS_UNUSED}"
)
# A group commit checks the generation once for all keys that have it.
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
_COUNT_RENEWAL = f"REPLACE INTO {GENERATION} SELECT number, began, renewals + 1 FROM {GENERATION}"


def renewal() -> list[WireStatement]:
    """Return the statements that begin a new generation if it is time.

    The rowid in the last result is the current generation. So a user who may not read learns it too.
    """
    now, first = int(time.time()), _random_bits(_EPOCH_BITS) << _COUNT_BITS | 1
    return [
        [_FIRST_GENERATION, first, now],
        [_NEXT_GENERATION, now],
        _DELETE_EXPIRED,
        _COUNT_RENEWAL,
    ]


@dataclass(eq=False, slots=True)
class IdempotencyKey:
    """The key of one write."""

    slot: int
    sequence: int
    generation: int
    # None until the outcome is known. After that, the row of the slot may be that of a later write.
    is_applied: bool | None = None

    def use(self) -> WireStatement:
        """Return the statement that stores this key.

        It fails with OTHER_EPOCH, or with REFUSED if the key is used up or has expired.
        """
        return [_USE, self.slot, self.sequence, self.generation]

    def use_in_group(self) -> tuple[WireStatement, str]:
        """Return `use` as two statements: one that keys of the same generation can share, and a shorter one."""
        slot, sequence = self.slot, self.sequence
        is_used = f"EXISTS (SELECT 1 FROM {IDEMPOTENCY_KEYS} WHERE slot = {slot} AND sequence >= {sequence})"
        row = f"{slot}, {self.generation}, iif({is_used}, NULL, {sequence}), '[-1,null]'"
        return [
            _ASSERT_GENERATION,
            0,
            0,
            self.generation,
        ], f"REPLACE INTO {IDEMPOTENCY_KEYS} VALUES ({row})"

    def store_counts(self, makes_rowid: bool) -> WireStatement:
        """Return the statement that stores changes() and the rowid of the preceding statement with this key.

        A client whose response was lost reads them from there.
        """
        # Of several rows the last rowid depends on the order in which a node has made them.
        rowid = "iif(changes() = 1, last_insert_rowid(), NULL)" if makes_rowid else "NULL"
        update = f"UPDATE {IDEMPOTENCY_KEYS} SET counts = json_array(changes(), {rowid})"
        return f"{update} WHERE slot = {self.slot}"

    def store_rows(self) -> list[WireStatement]:
        """Return two statements: one stores the counts, a line break and the captured rows; one returns that text.

        They are two since old servers go on, and commit, after the failure of a statement that returns rows.
        """
        stored = f"json_array(changes(), NULL)||char(10)||{CAPTURED_TEXT}"
        return [
            f";UPDATE {IDEMPOTENCY_KEYS} SET counts = {stored} WHERE slot = {self.slot}",
            f"UPDATE {IDEMPOTENCY_KEYS} SET sequence = sequence WHERE slot = {self.slot} RETURNING counts",
        ]

    def invalidate(self) -> list[WireStatement]:
        """Return the statements that use up this key, and read its counts.

        These are NULL if the write was not applied. There is no row if the key has expired.
        """
        return [
            [_INVALIDATE, self.slot, self.sequence, self.generation],
            [_READ_COUNTS, self.slot, self.sequence],
        ]


class IdempotencyKeys:
    """The free slots of this process, and the generation that it knows. Thread safe."""

    _lock: Any

    def __init__(self) -> None:
        self.generation = 0
        self._renewed_at: float | None = None
        self._free: list[tuple[IdempotencyKey, float]] = []  # the last key of each, and its end
        with_lock(self, lambda keys: keys._free.clear())

    def needs_renewal(self) -> bool:
        """Return whether to send a `renewal` before the next key is taken."""
        renewed_at = self._renewed_at
        # monotonic() may stand still while a machine sleeps.
        return renewed_at is None or abs(time.time() - renewed_at) >= GENERATION_SECONDS

    def set_generation(self, generation: int) -> None:
        """Record the answer to a `renewal`."""
        self.generation, self._renewed_at = generation, time.time()

    def expire(self) -> None:
        """Have the next write send a `renewal`."""
        self._renewed_at = None

    def take(self) -> IdempotencyKey:
        """Return a new key. If its outcome stays unknown, its slot is never used again."""
        generation = self.generation
        try:
            last, released_at = self._free.pop()
            while abs(time.time() - released_at) >= IDLE_SLOT_SECONDS:
                last, released_at = self._free.pop()
        except IndexError:
            last = None
        if last is None or (last.generation ^ generation) >> _COUNT_BITS:
            last = IdempotencyKey(_random_bits(63), 0, generation)
        # With steps of one, two copies of a virtual machine would take each other's writes for their own.
        sequence = last.sequence + 1 + int.from_bytes(os.urandom(3))
        # A row must not expire before the earlier keys of its slot.
        return IdempotencyKey(
            last.slot, sequence, last.generation if last.generation > generation else generation
        )

    def release(self, key: IdempotencyKey, *, is_applied: bool) -> None:
        """Record the outcome of a write, and free its slot."""
        key.is_applied = is_applied
        self._free.append((key, time.time()))


def _random_bits(count: int) -> int:
    return int.from_bytes(os.urandom(8)) >> (64 - count)
