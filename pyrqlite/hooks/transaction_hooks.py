"""Control how a connection's transactions read, lock and commit."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from pyrqlite._base.connection_base import BaseConnection

if TYPE_CHECKING:
    from pyrqlite.aio.connection import AsyncConnection
    from pyrqlite.connection import Connection


def begin_consistency_scope(connection: BaseConnection[Any]) -> None:
    """Ensure that later reads from the replica see everything committed before this call.

    Call this at the start of each web request, or when a connection is checked out of a pool.
    """
    connection._session.begin_consistency_scope()


def keep_snapshot(connection: BaseConnection[Any]) -> None:
    """Make the current implicit transaction serve all its replica reads from one snapshot.

    Explicit transactions do this by default.
    """
    connection._session.request_snapshot()


def relax_reads(connection: BaseConnection[Any], enabled: bool) -> None:
    """Let the current transaction return results without validating its earlier results first.

    The commit still validates them, and replica reads still use one snapshot.
    """
    if transaction := connection._session.transaction:
        transaction.read_policy.relax(enabled)


def forget_reads(connection: Connection[Any]) -> None:
    """End the current transaction without validation, if it has only read."""
    transaction = connection._session.transaction
    if transaction and not (transaction.log.writes or transaction.joined or transaction.error):
        connection.rollback()


def lock_database(connection: Connection[Any]) -> None:
    """Acquire the database lock for the current transaction.

    It is not taken if the connection may not write, or if this thread already holds it through
    another connection. Reads then still work, and a write fails without waiting.

    Raises:
        OperationalError: The lock was not released within `lock_timeout`.
    """
    if transaction := connection._session.for_statement():
        connection._run(transaction.lock_policy.take_if_permitted(transaction.lock_database))


def lock_every_transaction(connection: BaseConnection[Any]) -> None:
    """Make every transaction take the database lock at its first statement."""
    connection._session.always_locks = True


def allow_lock_lapse(connection: BaseConnection[Any], enabled: bool) -> None:
    """Set whether the database lock lapses once its transaction has been idle for ten seconds.

    The transaction then takes the lock again at its next statement, and is validated. The lock is
    always kept after BEGIN IMMEDIATE or FOR UPDATE, in a migration, in a late attempt of a retry
    helper, at READ COMMITTED, and after an INSERT has generated a gapless key.
    """
    session = connection._session
    session.allows_lock_lapse = enabled
    if not enabled and (transaction := session.transaction):
        transaction.lock_policy.keep()


def set_gapless_keys(connection: BaseConnection[Any], enabled: bool) -> None:
    """Enable or disable gapless primary keys, which are intended for tests.

    When enabled, a new row gets the key that SQLite would assign next, instead of a key that the
    driver reserved in advance. Concurrent INSERTs then conflict. The times and random values of
    triggers are also final at once, as they are under the database lock.
    """
    connection._session.gapless_keys = enabled


def set_lock_timeout(connection: BaseConnection[Any], seconds: float) -> None:
    """Set how many seconds the connection waits for a lock. `math.inf` waits indefinitely."""
    connection._session.state.lock_timeout = seconds


def is_autocommit(connection: BaseConnection[Any]) -> bool:
    """Return whether a statement outside an explicit transaction is committed immediately."""
    return connection._mode.autocommit


def is_always_open(connection: BaseConnection[Any]) -> bool:
    """Return whether every statement, including DDL, begins a transaction."""
    return connection._mode.is_always_open


@contextmanager
def in_autocommit(connection: Connection[Any] | AsyncConnection[Any]) -> Iterator[None]:
    """Turn autocommit on for a block, and restore the previous settings afterwards.

    If autocommit was off, this first commits a synchronous connection's open transaction.
    """
    settings = connection._settings
    connection.autocommit = True
    try:
        yield
    finally:
        connection._apply_settings(settings)


def affected_foreign_keys(
    connection: BaseConnection[Any], *, min_rows: int
) -> list[tuple[str, str, str, str]] | None:
    """Return the foreign keys that the open transaction's writes could have violated.

    A key is included if the transaction wrote to its child table or its parent table. Each key is a
    `(child table, column, parent table, parent column)` tuple.

    Return None if the caller should use `PRAGMA foreign_key_check` instead. This happens if the
    transaction wrote fewer than `min_rows` rows, changed the schema, or made a write that needs a
    dry run. It also happens if a key is composite or its parent table does not exist.
    """
    transaction = connection._session.transaction
    schema = connection._session.database.schema_cache.schema
    if transaction is None or schema is None:
        return None

    writes = transaction.log.writes
    if sum(max(write.rowcount, 1) for write in writes) < min_rows:
        return None
    if not all(write.is_in_sandbox and write.has_known_tables for write in writes):
        return None  # A query would need a dry run, just like the PRAGMA. DDL has unknown tables.

    written: set[str] = set()
    for write in writes:
        written.update(write.rw_sets.written)

    affected = set(written)
    for table in written:
        affected.update(schema.children_of(table))

    foreign_keys = []
    for child in sorted(affected & schema.tables.keys()):
        for key in schema.tables[child].foreign_keys:
            if child not in written and key.parent not in written:
                continue
            if len(key.parent_columns) != 1 or key.parent not in schema.tables:
                return None
            foreign_keys.append((child, key.columns[0], key.parent, key.parent_columns[0]))

    return foreign_keys


def rollback_nowait(connection: AsyncConnection[Any]) -> None:
    """Roll back without waiting for the server, for callers that cannot use `await`.

    The transaction's locks are released after a short delay.
    """
    connection._rollback_nowait()
