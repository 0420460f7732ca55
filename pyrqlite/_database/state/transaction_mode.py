"""The transaction mode of a connection: which statement begins a transaction, and how that is isolated."""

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
class Mode:
    """What `autocommit` and `isolation_level` mean together. By default each statement is in a transaction."""

    # Only BEGIN, SAVEPOINT and a transaction block begin a transaction.
    autocommit: bool = False
    isolation: Isolation = Isolation.SERIALIZABLE
    # As in `sqlite3`, reads begin no transaction, and writers wait for each other.
    like_sqlite3: bool = False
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
            return cls(bool(autocommit), Isolation(name))
        except ValueError:
            raise InterfaceError(
                f"isolation_level {isolation_level!r} is not one of SERIALIZABLE, READ COMMITTED, AUTOCOMMIT, "
                "nor of sqlite3: None, '', DEFERRED, IMMEDIATE, EXCLUSIVE"
            ) from None

    def with_autocommit(self, value: int) -> Mode:
        """Return the mode after `Connection.autocommit` is set to True, False or LEGACY_TRANSACTION_CONTROL."""
        if value == LEGACY_TRANSACTION_CONTROL:
            return replace(self, like_sqlite3=True, autocommit=self.sqlite3_level is None)
        if not self.like_sqlite3 and self.autocommit == value:
            return self
        return replace(self, like_sqlite3=False, autocommit=bool(value))

    @property
    def isolation_level(self) -> str | None:
        """The value of `Connection.isolation_level`."""
        if self.like_sqlite3:
            return self.sqlite3_level
        return "AUTOCOMMIT" if self.autocommit else self.isolation.value

    @property
    def is_always_open(self) -> bool:
        """Whether every statement belongs to a transaction."""
        return not (self.autocommit or self.like_sqlite3)

    @property
    def begins_with_lock(self) -> bool:
        """Whether a transaction has only begun when it has the lock of the database."""
        return self.like_sqlite3 and self.sqlite3_level in ("IMMEDIATE", "EXCLUSIVE")
