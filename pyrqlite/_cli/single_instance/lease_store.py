"""Read and write the lease's two tables, which have one row each. `instance_lease.py` has the rules.

A database of format 1 lacks the term's table.
Every write may be delayed or applied twice.
"""

from contextlib import closing
from dataclasses import fields, replace
from typing import Any, NamedTuple

import pyrqlite
from pyrqlite import hooks
from pyrqlite._database.delivery.instance_fence import TERM
from pyrqlite.hooks import connection_hooks, lease_hooks
from pyrqlite.options import Options

_TIMEOUT_SECONDS = 3.0

_LEASE = f"{hooks.INTERNAL_PREFIX}instance"
_CREATE = (
    [f"CREATE TABLE IF NOT EXISTS {_LEASE} (id PRIMARY KEY, holder, beats) WITHOUT ROWID"],
    [f"CREATE TABLE IF NOT EXISTS {TERM} (id PRIMARY KEY, owner, term) WITHOUT ROWID"],
)
_READ = f"SELECT holder, beats, owner, coalesce(term, 0) FROM {_LEASE} LEFT JOIN {TERM} USING (id)"
_READ_WITHOUT_TERM = f"SELECT holder, beats FROM {_LEASE}"
_TABLES = f"SELECT name FROM sqlite_schema WHERE name IN ('{_LEASE}', '{TERM}')"

_ASK = f"UPDATE {_LEASE} SET beats = beats | 1 WHERE holder = ? AND beats = ?"
_TAKE = (
    f"INSERT INTO {_LEASE} VALUES (1, ?1, 0) ON CONFLICT DO UPDATE "
    "SET holder = ?1, beats = coalesce((beats | 1) + 1, 0) WHERE holder = ?2 AND beats IS ?3"
)
# This does not depend on the lease's row, so it has the same effect on a node where that differs.
_RAISE_TERM = (
    f"INSERT INTO {TERM} VALUES (1, ?1, ?2) ON CONFLICT DO UPDATE "
    "SET owner = ?1, term = ?2 WHERE term < ?2"
)
# After a release, the counter stays NULL even if a late heartbeat arrives.
_HEARTBEAT = f"UPDATE {_LEASE} SET beats = (beats | 1) + 1 WHERE holder = ?"
_RELEASE = f"UPDATE {_LEASE} SET beats = NULL WHERE holder = ?"


class StoredLease(NamedTuple):
    """The contents of both tables."""

    holder: str | None = None  # None if there is no row
    beats: int | None = None  # None after a release
    term_owner: str | None = None  # the holder that has stored `term`
    term: int = 0


class _OptionsForWrites(Options[Any]):
    """Options whose connections share no sockets, and no knowledge of the leader, with the reads.

    Behind a slow write, a heartbeat times out and starts a search for the leader. The reads must
    not wait for that search.
    """

    def shared_by(self) -> tuple[Any, ...]:
        return (super().shared_by(), "the lease's writes")


class LeaseStore:
    """The requests of the command called `name`. Any thread may send them."""

    def __init__(self, options: Options[Any], name: str) -> None:
        self._name = name

        options = replace(
            options, autocommit=True, replica=None, deadline=None, connect_timeout=_TIMEOUT_SECONDS
        )
        values = {option.name: getattr(options, option.name) for option in fields(options)}
        self._read_options = options
        self._write_options = _OptionsForWrites(**values)

    def read(self) -> StoredLease:
        """Return what a leader with a quorum has stored, without waiting for a slow write."""
        try:
            rows = self._query(_READ)
        except pyrqlite.ProgrammingError:
            tables = {name for [name] in self._query(_TABLES)}
            if _LEASE not in tables:
                return StoredLease()
            rows = self._query(_READ if TERM in tables else _READ_WITHOUT_TERM)

        return StoredLease(*rows[0]) if rows else StoredLease()

    def ask(self, seen: StoredLease) -> None:
        """Make the counter odd, unless the lease has changed."""
        self._write([_ASK, seen.holder, seen.beats])

    def take(self, seen: StoredLease) -> None:
        """Become the holder, unless the lease has changed."""
        self._write(*_CREATE, [_TAKE, self._name, seen.holder, seen.beats])

    def raise_term(self, term: int) -> None:
        """Store `term` unless the stored term is as high, and send a heartbeat."""
        self._write(*_CREATE, [_RAISE_TERM, self._name, term], [_HEARTBEAT, self._name])

    def send_heartbeat(self) -> None:
        """Raise the counter to an even number, if this command is the holder."""
        self._write([_HEARTBEAT, self._name])

    def release(self) -> None:
        """Remove the counter, if this command is the holder."""
        self._write([_RELEASE, self._name])

    def refuse_lone_node(self) -> None:
        """Raise OperationalError if the URL lists several nodes, but the leader has no peers.

        A node that has lost its data can start a cluster of its own. The driver may use it while the
        other nodes do not respond, and it would grant a second lease.
        """
        addresses = self._read_options.nodes()
        if len(addresses) == 1:
            return

        with closing(pyrqlite.Connection(self._read_options)) as connection:
            leader = connection_hooks.leader_address(connection)
            try:
                members = connection.admin.status(
                    "store.nodes", node=leader, timeout=_TIMEOUT_SECONDS
                )
            except pyrqlite.AccessDeniedError:  # the lease does not need this permission
                return

        if len(members) == 1:
            raise pyrqlite.OperationalError(
                f"the URL lists {len(addresses)} nodes, but {leader} is alone in its cluster. Run "
                "`pyrqlite check`. If there is only one node, list only that node"
            )

    def _query(self, sql: str) -> list[Any]:
        with closing(pyrqlite.Connection(self._read_options)) as connection:
            return lease_hooks.read_beside_writes(connection, sql, _TIMEOUT_SECONDS)

    def _write(self, *statements: list[Any]) -> None:
        with closing(pyrqlite.Connection(self._write_options)) as connection:
            lease_hooks.write_beside_locks(connection, statements, _TIMEOUT_SECONDS)
