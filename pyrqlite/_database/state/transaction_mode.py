"""The transaction mode of a connection: which statement begins a transaction, and how that is isolated.

The driver has two interfaces, PEP 249 and that of `sqlite3`, in which `autocommit` and `isolation_level` mean
different things. Each difference is a named flag here, so other modules need not interpret these options.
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
    """How transactions begin and wait. Only the two values below exist."""

    # Reads begin no transaction. INSERT, REPLACE, UPDATE and DELETE do, but not after WITH.
    begins_at_first_write: bool = False
    # A writer takes the lock of the database first, and then reads only at the leader.
    writers_lock: bool = False
    # New rows get SQLite's next key, and no reserved one.
    gapless_keys: bool = False
    # A write waits for a lock that its own thread holds: the other connection may be passed on.
    waits_for_own_thread: bool = False
    # Until a PRAGMA sets them, DROP TABLE and dumps act as with foreign keys off.
    assumes_keys_off: bool = False
    # After a conflict in the commit, statements fail until a rollback.
    conflict_needs_rollback: bool = False


OPTIMISTIC = LockingPolicy()
# The rules of `sqlite3.LEGACY_TRANSACTION_CONTROL`.
LEGACY = LockingPolicy(True, True, True, True, True, True)


@dataclass(frozen=True, slots=True)
class CompatibilityFlags:
    """Where the interfaces of PEP 249 and of `sqlite3` differ, in any mode. Only the two values below exist."""

    # `lastrowid` is that of the connection, and only `execute` sets it.
    connection_lastrowid: bool = False
    # `description` has None in place of each type.
    hides_type_codes: bool = False
    # Foreign keys are off from the start, so that can still be applied to the earlier writes of a transaction.
    keys_start_off: bool = False
    # With `autocommit=False`, VACUUM and PRAGMA foreign_keys are always inside a transaction.
    always_in_transaction: bool = False
    # A script that the client runs statement by statement keeps what has succeeded.
    partial_scripts: bool = False
    allows_attach: bool = False
    # The client computes the mathematical functions that the server lacks.
    emulates_math: bool = False
    # After a conflict in the commit, statements fail until a rollback, whatever the `LockingPolicy` say.
    conflict_needs_rollback: bool = False


PEP_249 = CompatibilityFlags()
SQLITE3 = CompatibilityFlags(True, True, True, True, True, True, True, True)


@dataclass(frozen=True, slots=True)
class Mode:
    """What `autocommit` and `isolation_level` mean together. By default each statement is in a transaction."""

    # Only BEGIN, SAVEPOINT and a transaction block begin a transaction.
    autocommit: bool = False
    isolation: Isolation = Isolation.SERIALIZABLE
    locking_policy: LockingPolicy = OPTIMISTIC
    # The `isolation_level` of `sqlite3`. As there, it is kept while `autocommit` overrides it.
    sqlite3_level: str | None = ""

    @classmethod
    @lru_cache(32)  # many programs connect for each request
    def of(cls, isolation_level: str | None, autocommit: int = False) -> Mode:
        """Return the mode for these options of a connection. Raises InterfaceError for an unknown level."""
        name = isolation_level and isolation_level.upper().replace("_", " ")
        if autocommit == LEGACY_TRANSACTION_CONTROL and name == "SERIALIZABLE":
            name = ""  # our default stands for that of `sqlite3`
        if name is None or name in SQLITE3_LEVELS:
            return cls(sqlite3_level=name).with_autocommit(autocommit or LEGACY_TRANSACTION_CONTROL)
        if name == "AUTOCOMMIT":
            return cls(autocommit=True)
        try:
            return cls(
                bool(autocommit) and autocommit != LEGACY_TRANSACTION_CONTROL, Isolation(name)
            )
        except ValueError:
            raise InterfaceError(
                f"isolation_level {isolation_level!r} is not one of SERIALIZABLE, READ COMMITTED, AUTOCOMMIT, "
                "nor of sqlite3: None, '', DEFERRED, IMMEDIATE, EXCLUSIVE"
            ) from None

    def with_autocommit(self, value: int) -> Mode:
        """Return the mode after `Connection.autocommit` is set to True, False or LEGACY_TRANSACTION_CONTROL."""
        if value == LEGACY_TRANSACTION_CONTROL:
            return replace(self, locking_policy=LEGACY, autocommit=self.sqlite3_level is None)
        if not self.is_legacy and self.autocommit == value:
            return self
        return replace(self, locking_policy=OPTIMISTIC, autocommit=bool(value))

    @property
    def is_legacy(self) -> bool:
        """Whether `autocommit` and `isolation_level` have the values and the meanings of `sqlite3`."""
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
        """Whether a transaction has only begun when it has the lock of the database."""
        return self.is_legacy and self.sqlite3_level in ("IMMEDIATE", "EXCLUSIVE")
