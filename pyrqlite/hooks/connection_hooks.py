"""Inspect and configure a connection and its cursors."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from pyrqlite._base.connection_base import BaseConnection
from pyrqlite._base.cursor_base import BaseCursor
from pyrqlite._runtime.context import may_patch_later
from pyrqlite._runtime.fork_safety import fork_barrier
from pyrqlite.node import Node

if TYPE_CHECKING:
    from pyrqlite.aio.connection import AsyncConnection
    from pyrqlite.connection import Connection


def import_transport() -> None:
    """Import urllib3 now, so that the jobs that this process forks need not import it again.

    Do nothing if gevent has yet to patch `ssl`. After such an import, the application's own HTTPS
    requests would raise RecursionError.
    """
    if not may_patch_later():
        with fork_barrier():
            import_module("pyrqlite._transport.blocking")


def make_read_only(connection: BaseConnection[Any]) -> None:
    """Make the connection read-only as `mode=ro` does, so that no PRAGMA can undo it."""
    connection._session.state.make_read_only()


def application_tables(connection: Connection[Any]) -> list[str]:
    """Return the names of the application's tables and views. An empty database has none."""
    from pyrqlite.admin._import.application_tables import existing_tables

    return existing_tables(connection)


def database_key(connection: BaseConnection[Any]) -> object:
    """Return an opaque object that identifies the connection's database.

    Use it as the key in a `WeakKeyDictionary` to cache information per database.
    """
    return connection._session.database


def known_nodes(connection: BaseConnection[Any]) -> set[Node]:
    """Return the connection's configured nodes, and the nodes that it has discovered so far."""
    return {*connection.options.nodes(), *connection._session.cluster.nodes.known}


def leader_address(connection: BaseConnection[Any]) -> str | None:
    """Return the URL that gets the connection's requests for the leader, if it is known."""
    node = connection._session.cluster.nodes.in_use
    return None if node is None else str(node)


def has_private_tables(connection: BaseConnection[Any]) -> bool:
    """Return whether the connection has TEMP objects or attached files."""
    client = connection._session.client
    return client is not None and client.has_tables


def has_responded_within(connection: BaseConnection[Any], seconds: float) -> bool:
    """Return whether the connection can be assumed to work without pinging the cluster.

    This requires an open socket, and a response from a node within the last `seconds` seconds.
    Return False if the transport does not track responses, as with a custom HTTP session.
    """
    check = getattr(connection._session.cluster.transport, "has_responded_within", None)
    return check is not None and bool(check(seconds))


def create_cursor[C: BaseCursor[Any]](
    connection: BaseConnection[Any], cursor_class: type[C], **options: Any
) -> C:
    """Create a cursor of a custom class, with the statement options that `cursor()` accepts."""
    return cursor_class(connection, connection._defaults.replace(**options))


def enable_streaming[C: BaseCursor[Any]](cursor: C) -> C:
    """Make the cursor fetch query results in batches, and return the cursor."""
    return cursor._with_streams()


def close_soon(connection: AsyncConnection[Any]) -> None:
    """Schedule `close()` from any thread. Do nothing if the connection's event loop is closed."""
    loop = connection._loop
    if not loop.is_closed():
        loop.call_soon_threadsafe(lambda: loop.create_task(connection.close()))


def hold_log_records(connection: BaseConnection[Any], holds: bool) -> None:
    """Keep the connection's calls from emitting log records, or resume and emit them now."""
    connection._holds_log_records = holds
    connection._emit_log_records()
