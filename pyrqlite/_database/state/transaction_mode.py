"""Transaction modes: which statements begin a transaction, and at which isolation level.

`autocommit` and `isolation_level` have different meanings in the driver's PEP 249 and `sqlite3`
interfaces. Each difference is a named flag here, so other modules need not interpret the options.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass, replace
from functools import lru_cache

from pyrqlite.errors import InterfaceError
from pyrqlite.options import LEGACY_TRANSACTION_CONTROL, SQLITE3_LEVELS


class Isolation(enum.Enum):
    """The isolation levels of transactions."""

    SERIALIZABLE = "SERIALIZABLE"
    READ_COMMITTED = "READ COMMITTED"


@dataclass(frozen=True, slots=True)
class LockingPolicy:
    """The rules for when transactions begin and which locks they take.

    The only instances are OPTIMISTIC and LEGACY.
    """

    # Only a statement starting with INSERT, REPLACE, UPDATE or DELETE begins a transaction.
    begins_at_first_write: bool = False
    # A writer takes the database lock first, and then reads only from the leader.
    writers_lock: bool = False
    # New rows get SQLite's next key instead of a reserved key.
    gapless_keys: bool = False
    # A write waits even for a lock taken by its own thread, since another thread may release it.
    waits_for_own_thread: bool = False
    # DROP TABLE and dumps behave as if foreign keys were off, until a PRAGMA says otherwise.
    assumes_foreign_keys_off: bool = False
    # After a conflict at commit, statements fail until `rollback()` is called.
    conflict_needs_rollback: bool = False


OPTIMISTIC = LockingPolicy()
# The rules of `sqlite3.LEGACY_TRANSACTION_CONTROL`.
LEGACY = LockingPolicy(
    begins_at_first_write=True,
    writers_lock=True,
    gapless_keys=True,
    waits_for_own_thread=True,
    assumes_foreign_keys_off=True,
    conflict_needs_rollback=True,
)


@dataclass(frozen=True, slots=True)
class CompatibilityFlags:
    """Differences between the PEP 249 and `sqlite3` interfaces that apply in every mode."""

    # `lastrowid` reports the connection's last rowid, and only `execute` updates it.
    connection_lastrowid: bool = False
    # `description` has None instead of each type.
    hides_type_codes: bool = False
    # Foreign keys are off by default, as in `sqlite3`. The driver may therefore disable them on the
    # server for a whole transaction, including its earlier writes.
    foreign_keys_start_off: bool = False
    # With `autocommit=False`, VACUUM and PRAGMA foreign_keys are always inside a transaction.
    always_in_transaction: bool = False
    # A script that the client runs statement by statement keeps its earlier changes on failure.
    partial_scripts: bool = False
    allows_attach: bool = False
    # The client computes the mathematical functions that the server lacks.
    emulates_math: bool = False
    # After a conflict at commit, `rollback()` is required regardless of the `LockingPolicy`.
    conflict_needs_rollback: bool = False


PEP_249 = CompatibilityFlags()
SQLITE3 = CompatibilityFlags(
    connection_lastrowid=True,
    hides_type_codes=True,
    foreign_keys_start_off=True,
    always_in_transaction=True,
    partial_scripts=True,
    allows_attach=True,
    emulates_math=True,
    conflict_needs_rollback=True,
)


@dataclass(frozen=True, slots=True)
class Mode:
    """The transaction behavior selected by `autocommit` and `isolation_level`.

    By default, every statement runs inside a transaction.
    """

    # Only BEGIN, SAVEPOINT and a transaction block begin a transaction.
    autocommit: bool = False
    isolation: Isolation = Isolation.SERIALIZABLE
    locking_policy: LockingPolicy = OPTIMISTIC
    # The `sqlite3`-style `isolation_level`, which is retained while `autocommit` overrides it.
    sqlite3_level: str | None = ""

    @classmethod
    @lru_cache(32)  # many applications connect once per request
    def of(cls, isolation_level: str | None, autocommit: int = False) -> Mode:
        """Return the mode for these options. Raises InterfaceError for an unknown level."""
        name = isolation_level
        if name:
            name = name.upper().replace("_", " ")
        if autocommit == LEGACY_TRANSACTION_CONTROL and name == "SERIALIZABLE":
            name = ""  # map this driver's default to the `sqlite3` default

        if name is None or name in SQLITE3_LEVELS:
            return cls(sqlite3_level=name).with_autocommit(autocommit or LEGACY_TRANSACTION_CONTROL)
        if name == "AUTOCOMMIT":
            return cls(autocommit=True)

        is_autocommit = bool(autocommit) and autocommit != LEGACY_TRANSACTION_CONTROL
        try:
            return cls(is_autocommit, Isolation(name))
        except ValueError:
            raise InterfaceError(
                f"isolation_level {isolation_level!r} is not one of SERIALIZABLE, READ COMMITTED, AUTOCOMMIT, "
                "or the sqlite3 values None, '', DEFERRED, IMMEDIATE, EXCLUSIVE"
            ) from None

    def with_autocommit(self, value: int) -> Mode:
        """Return the mode that results from assigning `value` to `Connection.autocommit`."""
        if value == LEGACY_TRANSACTION_CONTROL:
            return replace(self, locking_policy=LEGACY, autocommit=self.sqlite3_level is None)
        if not self.is_legacy and self.autocommit == value:
            return self
        return replace(self, locking_policy=OPTIMISTIC, autocommit=bool(value))

    @property
    def is_legacy(self) -> bool:
        """Whether the connection follows `sqlite3`'s legacy transaction control."""
        return self.locking_policy is LEGACY

    @property
    def isolation_level(self) -> str | None:
        """The value of `Connection.isolation_level`."""
        if self.is_legacy:
            return self.sqlite3_level
        return "AUTOCOMMIT" if self.autocommit else self.isolation.value

    @property
    def is_always_open(self) -> bool:
        """Whether every statement belongs to a transaction."""
        return not (self.autocommit or self.locking_policy.begins_at_first_write)

    @property
    def begins_with_lock(self) -> bool:
        """Whether beginning a transaction acquires the database lock."""
        return self.is_legacy and self.sqlite3_level in ("IMMEDIATE", "EXCLUSIVE")
