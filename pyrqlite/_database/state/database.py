"""The state that all connections of a process to one database share: the cluster, the schema cache, the locks.

Many programs open a connection for each request. Without shared state, each would have to find the leader and load
the schema again. So a `Database` outlives its connections, and its caches are dropped or checked again when the
address may lead to another cluster.
"""

from __future__ import annotations

import atexit
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Generic, Protocol, Self, TypeVar

from pyrqlite import _monotonic
from pyrqlite._cluster.cluster import Cluster
from pyrqlite._cluster.reference_counting import RefCountedRegistry
from pyrqlite._cluster.single_flight import SingleFlight
from pyrqlite._database.state.key_ranges import KeyRanges
from pyrqlite._database.state.lock_queue import LocalQueue
from pyrqlite._database.state.read_your_writes import OwnWrites
from pyrqlite._database.system_tables.idempotency_keys import IdempotencyKeys
from pyrqlite._database.system_tables.tracked_tables import TrackedNames
from pyrqlite._database.system_tables.version_table import Clock
from pyrqlite._fork_safety import with_lock
from pyrqlite._plan.conflicts.conflict_ranges import ConflictRange
from pyrqlite._protocol.capabilities import Capabilities
from pyrqlite._sql.planner_statistics import Statistics
from pyrqlite._sql.schema import Schema
from pyrqlite.options import Options

_SCHEMA_SECONDS = 60.0
# After so long, a listing of the nodes' versions counts as abandoned.
_LISTING_SECONDS = 3.0


@dataclass(slots=True)
class ColumnCount:
    """The number of result columns of a query, as learned from the server if the SQL text does not show it."""

    columns: int | None = None
    # A fetch of its whole row could not answer it, as that is too large.
    needs_own_query: bool = False


class SchemaCache:
    """The schema; None if it is not loaded yet, or if the user may not read it.

    `time` is the clock of the version table when it was loaded; `expires_at` is a time of _monotonic.now().
    """

    def __init__(self) -> None:
        self.schema: Schema | None = None
        self.time = 0
        self.expires_at = 0.0
        # Until this time, the server's settings from the last load are trusted. DDL does not change them.
        self.settings_until = 0.0
        # The leader's statistics at the last load; None if it has none.
        self.statistics: Statistics | None = None
        self.tracked_names = TrackedNames()
        # A hash of the answer that last confirmed the schema. Until `possibly_stale_until`, an equal hash saves a
        # full
        # load.
        self.digest = 0
        self.possibly_stale_until = 0.0
        # A hash of the last load, with its answer, and the schema from that.
        self.loaded: tuple[int, Schema] | None = None
        # Until this time a load needs no Raft entry, since this process has just changed the schema.
        self.own_ddl_until = 0.0
        # The versions that other nodes than the leader have shown since it was loaded.
        self.other_versions: set[int] = set()
        # The schema for reads at the level none: `schema`, or one that any node has returned since.
        self.at_node: Schema | None = None
        self.at_node_until = 0.0

    def is_fresh(self) -> bool:
        """Return whether the schema may be used without loading it again."""
        return _monotonic.now() < self.expires_at

    def put(self, schema: Schema | None, time_of_versions: int = 0) -> None:
        """Store a schema that was just loaded."""
        if self.schema is not None and self.schema is not schema:
            self.schema.drop_plans()
            self.other_versions = set()
        self.schema, self.time = schema, time_of_versions
        self.expires_at = _monotonic.now() + _SCHEMA_SECONDS
        self.put_at_node(schema)

    def put_at_node(self, schema: Schema | None) -> None:
        """Store a schema that any node has just shown."""
        self.at_node, self.at_node_until = schema, _monotonic.now() + _SCHEMA_SECONDS

    def time_of(self, schema: Schema | None) -> int:
        """Return the version table's clock when `schema` was loaded; 0 if it is no longer the cached one."""
        loaded = self.time  # first, since `put` sets it last
        return loaded if schema is self.schema else 0

    def expire(self) -> None:
        """Load the schema again before its next use."""
        self.expires_at = self.possibly_stale_until = self.at_node_until = 0.0

    def record_own_ddl(self) -> None:
        """Record that a leader has applied DDL of this process."""
        self.own_ddl_until = _monotonic.now() + _SCHEMA_SECONDS

    def forget_refusal(self) -> None:
        """After another 401, stop believing that the user may not read the schema: the password may be wrong."""
        if self.schema is None:
            self.expire()

    def mark_possibly_stale(self) -> None:
        """Compare the schema with that of the leader before its next use."""
        if self.schema is not None and self.expires_at:
            self.expires_at, self.possibly_stale_until = 0.0, self.expires_at


class SharedReplica(Protocol):
    """A replica, a copy of the database in a local file, as far as it concerns no single connection.

    Each higher layer extends this protocol by the methods that take its own types: see `Replica` for the next.
    """

    def expect(self, writes: frozenset[ConflictRange]) -> None:
        """Record that this process is about to send a write to these regions."""

    def record_write(self, *, knows_time: bool) -> None:
        """Record a write of this process. With `knows_time`, the version table's clock has recorded its time."""

    def reopened(self, capabilities: Capabilities) -> Self:
        """Return a new replica at the same path, since the address now leads to another cluster."""

    def close(self) -> None:
        """Stop using the file."""


# The replica as a higher layer knows it. This module cannot name that type, whose methods take a session.
ReplicaT = TypeVar("ReplicaT", bound=SharedReplica)


class Database(Generic[ReplicaT]):
    """A cluster, and what the driver knows about its database."""

    _lock: Any

    def __init__(self, options: Options) -> None:
        self.cluster = Cluster(options, self._forget)
        self._options = options
        self.locks = LocalQueue()
        # The causes of a DeterminismWarning that were reported.
        self.warned: set[tuple[str, ...]] = set()
        # The `id` of each read by key that is under way.
        self.reads_by_key: set[int] = set()
        # The writes that are under way, or wait for a group commit.
        self.writes: set[object] = set()
        with_lock(self, Database._forget_requests)
        self.replica: ReplicaT | None = None
        self._reset_state()

    def _forget_requests(self) -> None:
        self.reads_by_key.clear()
        self.writes.clear()

    def _reset_state(self) -> None:
        options = self._options
        # By the hash of the text, which may be long. A wrong width only costs a request.
        self.width: Callable[[int], ColumnCount] = lru_cache(2048)(lambda _: ColumnCount())
        self.schema_cache = SchemaCache()
        self.cluster.credentials.on_refusal = self.schema_cache.forget_refusal
        self.clock = Clock()
        self.capabilities = Capabilities()
        self.listing: SingleFlight[None] = SingleFlight(_LISTING_SECONDS)
        self.own_writes = None if options.is_embedded else OwnWrites()
        self.row_keys = KeyRanges()
        # The driver's tables that this process has made. The cached schema may be older.
        self.created_tables: set[str] = set()
        self.idempotency_keys = IdempotencyKeys()
        # Until when, by _monotonic.now(), a name of the database counts as compared, and as recorded.
        self.checked_names: dict[str | None, float] = {}
        self.recorded_names: dict[str, float] = {}

    def use_replica(self, replica: ReplicaT) -> None:
        """Read from this replica, unless another thread was first.

        All connections to a server in this process share its database, also those that came without the option.
        """
        with self._lock:
            self.replica = self.replica or replica
            _with_replica.add(self)

    def _forget(self) -> None:
        """Forget all that was true of the last cluster: the name leads to another one."""
        self._reset_state()
        if (old := self.replica) is not None:
            self.replica = old.reopened(self.capabilities)
            old.close()

    def expire_schema(self) -> None:
        """Load the schema again before its next use, and drop reserved keys: tables may have changed."""
        self.schema_cache.expire()
        self.row_keys.clear()

    def has_table(self, table: str) -> bool:
        """Return whether this table of the driver is known to exist."""
        schema = self.schema_cache.schema
        return table in self.created_tables or (schema is not None and table in schema.tables)

    def record_write(self, time: int | None) -> None:
        """Record the time of an own write, which later reads have to see; None if it is not known."""
        if time is None and self.own_writes is not None:
            self.own_writes.record_unknown_write()
        self.notify_replicas(time)

    def notify_replicas(self, time: int | None = None) -> None:
        """Have all replicas of this process show a write that it has made or seen, at this time if that is known.

        Other addresses may lead to the same cluster, so those of other databases are told too.
        """
        if time is not None:
            self.clock.record(time)
        for each in [*_with_replica]:
            if each.replica is not None and (each is self or not self._options.is_embedded):
                each.replica.record_write(knows_time=each is self and time is not None)

    def close(self) -> None:
        """Close the open sockets, or the file."""
        self.locks.closed.set()
        _with_replica.discard(self)
        if self.replica is not None:
            self.replica.close()
        self.cluster.close()


_databases: RefCountedRegistry[Database[Any]] = RefCountedRegistry(Database.close)
_with_replica: set[Database[Any]] = set()


def acquire(
    options: Options,
    *,
    for_loop: bool = False,
    open_replica: Callable[[Options, Capabilities], ReplicaT] | None = None,
) -> Database[ReplicaT]:
    """Return the database of these options. Connections with equal options share it.

    An event loop brings its own transport, except for the embedded server.
    """
    database = _databases.acquire(options.shared_by(), lambda: Database(options))
    try:
        if open_replica and database.replica is None and options.replica:
            database.use_replica(open_replica(options, database.capabilities))
        database.cluster.credentials.load()
        if not for_loop or options.is_embedded:
            check_same_server(options, database, database.cluster.open_transport())
    except BaseException:
        release(options, database)
        raise
    return database


def check_same_server(options: Options, database: Database[ReplicaT], transport: object) -> None:
    """Have a new connection verify the cached schema and drop reserved keys, if the server may have changed.

    Another server may have the address now, with the same schema version for other tables. Another open connection,
    or a socket that has stayed open, counts as evidence that it is still the same server.
    """
    if options.is_embedded or _databases.users(options.shared_by()) > 1:
        return
    if not getattr(transport, "has_idle_socket", False):  # a user's HTTP session lacks it
        database.schema_cache.mark_possibly_stale()
        database.row_keys.clear()


def release(options: Options, database: Database[ReplicaT]) -> None:
    """Give back a database of `acquire`.

    A cluster is kept for the next connection: many programs open one for each request. The last connection closes
    a server in this process, so that others can have its file. A server that is too old may be upgraded.
    """
    keep = not options.is_embedded and database.capabilities.is_supported
    _databases.release(options.shared_by(), database, keep=keep)


def has_connections(options: Options) -> bool:
    """Return False if the database of these options is only kept for the next connection."""
    return options.is_embedded or _databases.users(options.shared_by()) > 0


def forget_clusters() -> None:
    """Forget the clusters that have no open connection: other servers may get their addresses."""
    _databases.close_idle()


@atexit.register
def _close_remaining() -> None:
    for database in _databases.values():
        database.close()
