"""The state of one connection that the server lacks: functions in Python, TEMP objects and attached files.

The private SQLite that holds them is opened only when a statement needs it. A forked child gives it up without
closing it, because closing would roll back the parent's writes to attached files.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

from pyrqlite._client_objects.python_functions import Authorizer, Function, Functions
from pyrqlite._database.state.session import Session, lock_timeout
from pyrqlite._engine.engine_session import EngineSession, FunctionKind
from pyrqlite._fork_safety import fork_barrier

if TYPE_CHECKING:
    from pyrqlite._client_objects.connection_sandbox import ConnectionSandbox

# The sandboxes inherited by a fork. To close one would roll back the parent's writes in its files.
_of_parent: list[ConnectionSandbox] = []


def state_of(session: EngineSession) -> ClientState:
    """Return the client-only objects of a connection, with all that the engine does not see of them."""
    return cast("ClientState", session.client_state())


class ClientState:
    """A connection gets one with its first TEMP object or function, or if it has the interface of `sqlite3`."""

    def __init__(self) -> None:
        self.functions = Functions()
        # The functions and collations that only the client has: the program's, and built-in ones.
        self.names: frozenset[str] = frozenset()
        self.sandbox: ConnectionSandbox | None = None
        # Only TEMP may be written.
        self.is_read_only = False
        # Returns whether a file stands for a cluster.
        self.is_redirected: Callable[[str], object] = lambda _: False
        # For the running statement: what interrupts it, and what hides a part of its result.
        self.must_stop: Callable[[], bool] | None = None
        self.authorizer: Authorizer | None = None

    @property
    def has_tables(self) -> bool:
        """Whether it has TEMP objects or attached files."""
        return self.sandbox is not None and bool(self.sandbox.files or self.sandbox.temporary)

    @property
    def is_empty(self) -> bool:
        """Whether all statements are the server's, unless they make something here."""
        return not (self.names or self.authorizer or self.has_tables)

    def define(
        self,
        kind: FunctionKind,
        name: str,
        count: int | None,
        callback: Any,
        deterministic: bool = False,
    ) -> None:
        """Add, replace or remove a function with `count` arguments, or a collation if `count` is None."""
        built_in, self.functions = (
            self.names - self.functions.names,
            self.functions.replace(name, count, Function(kind, callback, deterministic)),
        )
        self.names = built_in | self.functions.names

    def open(self, session: Session) -> ConnectionSandbox:
        """Return the connection's sandbox, configured for the next statement.

        A statement that a Python function runs during another one gets a new sandbox, without private tables.
        """
        sandbox = self.sandbox
        if sandbox is None or sandbox.is_busy:
            with fork_barrier():
                from pyrqlite._client_objects.connection_sandbox import ConnectionSandbox

            sandbox = ConnectionSandbox(session.database.capabilities.encoding)
            self.sandbox = self.sandbox or sandbox
        sandbox.configure(self.functions, session.state.settings, lock_timeout(session))
        return sandbox

    def rollback(self) -> None:
        """Undo what an interrupted statement has left uncommitted in the sandbox."""
        sandbox = self.sandbox
        if sandbox is not None and not sandbox.is_busy and sandbox.sqlite.in_transaction:
            sandbox.rollback()

    def close(self) -> None:
        """Drop the TEMP objects, and close the files."""
        sandbox, self.sandbox = self.sandbox, None
        if sandbox is not None and not sandbox.is_busy:
            sandbox.sqlite.close()

    def leave_to_parent(self) -> None:
        """Go on without the TEMP objects and files of the parent process."""
        if self.sandbox is not None:
            _of_parent.append(self.sandbox)
            self.sandbox = None
