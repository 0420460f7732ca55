"""A transaction's foreign key setting. Its commit is one request, so all its writes share it.

| state     | entered                                        | a later write                        |
|-----------|------------------------------------------------|--------------------------------------|
| UNDECIDED | at the start, and by a PRAGMA before any write | chooses ON or OFF                    |
| ON        | if the first write was planned with them on    | may turn them off or suspend them    |
| OFF       | if any write needs them off                    | runs without them                    |
| SUSPENDED | if only tracking would make an INSERT fail     | that uses them is checked or refused |

`statements/foreign_key_switch.py` chooses the state. A `PRAGMA foreign_keys` inside the transaction
also decides the connection's setting afterwards: see `pause_foreign_keys`.
"""

import enum
from collections.abc import Iterable

from pyrqlite._database.state.connection_state import ConnectionState


class Enforcement(enum.Enum):
    """Whether the server enforces foreign keys for the transaction's writes."""

    UNDECIDED = enum.auto()
    ON = enum.auto()
    OFF = enum.auto()
    SUSPENDED = enum.auto()


class ForeignKeySetting:
    """The setting of a transaction's writes, and the PRAGMAs that the transaction has run."""

    state = Enforcement.UNDECIDED
    # The setting that the transaction's dry runs and its commit state, if any.
    requested: bool | None = None
    is_off = False
    # The commit runs a foreign key check, because the transaction has turned enforcement off.
    is_checked = False
    # The tables in which a revision may have removed keys that still have children.
    removed_keys: frozenset[str] = frozenset()
    # Either of these ends the connection's pause together with the transaction.
    _has_uncommitted_pause = False
    _has_pending_on = False
    _savepoints_before_pause = 0

    def _enter(self, state: Enforcement, requested: bool | None) -> None:
        self.state = state
        self.requested = requested
        self.is_off = requested is False

    def turn_on(self) -> None:
        """Enforce foreign keys, as the first write was planned."""
        self._enter(Enforcement.ON, True)

    def turn_off(self) -> None:
        """Turn enforcement off for all writes, including earlier ones."""
        if not self.is_off:
            self._enter(Enforcement.OFF, False)

    def suspend(self) -> None:
        """Turn enforcement off for a transaction whose writes do not use it."""
        self._enter(Enforcement.SUSPENDED, False)

    def forget(self) -> None:
        """Let the next write choose the state. The log must have no writes."""
        self._enter(Enforcement.UNDECIDED, None)

    def check_at_commit(self) -> None:
        """Make the commit fail if the writes violate a foreign key."""
        self.is_checked = True

    def add_removed_keys(self, tables: Iterable[str]) -> None:
        """Record that these tables could generate a key to which an orphan refers."""
        self.removed_keys = self.removed_keys.union(tables)

    def clear_removed_keys(self, tables: Iterable[str]) -> None:
        """Record that no orphan refers to a key that these tables could generate."""
        self.removed_keys = self.removed_keys.difference(tables)

    def restart(self) -> None:
        """Forget the effect of the writes, which the transaction is about to run again."""
        self.forget()
        self.removed_keys = frozenset()

    def record_pragma(self, *, is_on: bool, begins_pause: bool, savepoints: int) -> None:
        """Record a `PRAGMA foreign_keys` that runs inside this many savepoints."""
        self._has_pending_on = is_on
        if begins_pause:
            self._has_uncommitted_pause = True
            self._savepoints_before_pause = savepoints

    def record_rollback_to(self, savepoints: int) -> None:
        """End the pause with the transaction if a ROLLBACK TO has undone its OFF."""
        if savepoints <= self._savepoints_before_pause:
            self._has_pending_on = True

    def record_conflict(self) -> None:
        """Cancel an ON, because the retry must start with the same setting."""
        self._has_pending_on = False

    def record_commit(self, connection: ConnectionState) -> None:
        """Let the pause continue, unless an ON has ended it."""
        self._has_uncommitted_pause = False
        connection.has_leading_off = False

    def settle(self, connection: ConnectionState, *, has_implicit_ddl: bool) -> None:
        """Give the connection its setting for the time after the transaction."""
        if connection.has_leading_off and has_implicit_ddl:
            # A migration failed before its ON. The ON of its retry must still take effect.
            connection.has_paused_foreign_keys = True
        connection.has_leading_off = False

        if self._has_pending_on or self._has_uncommitted_pause:
            connection.resume_foreign_keys()
