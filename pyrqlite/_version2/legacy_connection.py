"""The pyrqlite 2 compatible connection. New code should use `pyrqlite.connect`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qs

from pyrqlite import connection
from pyrqlite._runtime.frames import hides_locals, warn
from pyrqlite._version2 import UNLIMITED_REDIRECTS
from pyrqlite._version2.legacy_cursor import Cursor
from pyrqlite.errors import InterfaceError, ProgrammingError
from pyrqlite.options import DEFAULT_PORT, make_options
from pyrqlite.types import PARSE_COLNAMES, PARSE_DECLTYPES

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable

    from pyrqlite._engine.engine_session import EngineSession


class Connection(connection.Connection):
    """A pyrqlite 2 compatible connection, which autocommits and reopens if used after `close()`.

    `scheme` is `http`, `https`, `:memory:` or a URL. `timeout` is in seconds, and `connect_timeout`
    is an older name for it. Other keyword arguments are the same as for `pyrqlite.connect`, except
    that `exactly_once` defaults to False.
    """

    _cursor_class = Cursor
    _interface = "pyrqlite.dbapi2"
    _has_autocommitted = False  # whether a write was applied since the last `commit()`
    _has_warned_of_rollback = False

    @hides_locals
    def __init__(
        self,
        scheme: str | None = None,
        host: str = "localhost",
        port: int | str | None = DEFAULT_PORT,
        ssl_context: ssl.SSLContext | None = None,
        user: str | None = None,
        password: str | Callable[[], str] | None = None,
        connect_timeout: float | str | None = None,
        timeout: float | str | None = None,
        detect_types: int = 0,
        max_redirects: int = UNLIMITED_REDIRECTS,
        **options: Any,
    ) -> None:
        if isinstance(host, int):
            # Never quote the arguments: one of them could be a password.
            raise TypeError(
                "connect() takes the scheme first, then the host and the port: write "
                'connect(host="localhost", port=4001)'
            )

        self.timeout = connect_timeout or timeout
        self.connect_timeout = self.timeout

        if scheme is not None:
            option_name = "target" if ":" in scheme else "scheme"
            options[option_name] = scheme

        target = options.get("target") or ""
        in_url = parse_qs(target.partition("?")[2], keep_blank_values=True)
        if "exactly_once" not in in_url:
            options.setdefault("exactly_once", False)
        if "autocommit" not in in_url:
            options.setdefault("autocommit", True)
        if user is not None and password is not None:
            options.update(user=user, password=password)

        seconds = None if self.timeout is None else float(self.timeout)
        if isinstance(port, str) and not port.strip().isdecimal():
            # The error from int() would quote the value, which may be a misparsed password.
            raise InterfaceError("port must be a number from 1 to 65535")

        # Omit arguments that have their default values, because they would conflict with values in
        # the URL.
        if host != "localhost":
            options["host"] = host
        if detect_types:
            options["detect_types"] = detect_types
        for name in ("timeout", "connect_timeout"):
            if seconds is not None or name not in in_url:
                options[name] = seconds

        if port is not None:
            port_number = int(port)
        elif scheme == "https" or ssl_context:
            port_number = 443
        else:
            port_number = 80
        super().__init__(make_options(port=port_number, ssl_context=ssl_context, **options))

        self.scheme = scheme
        self.host = host
        self.port = port
        if not self.options.is_embedded:
            node = self.options.nodes()[0]
            self.scheme = node.scheme
            if "target" in options:
                self.host = node.host
                self.port = node.port

        self.ssl_context = ssl_context
        # This limit is stored but not enforced. In version 2, followers forwarded requests instead
        # of redirecting them, so requests reached the leader even with `max_redirects=0`.
        self.max_redirects = max_redirects

        self.detect_types = self.options.detect_types
        self.parse_decltypes = self.detect_types & PARSE_DECLTYPES
        self.parse_colnames = self.detect_types & PARSE_COLNAMES

    def _require_session(self) -> EngineSession:
        """Return the connection's session. After `close()`, reopen the connection.

        A connection to an embedded database is not reopened, because its data may be gone.
        """
        if self.closed and not self.options.is_embedded:
            with self._lock:
                if self._session_or_none is None:
                    self._session_or_none = self._new_session()
        return super()._require_session()

    def execute(self, *arguments: Any, **options: Any) -> Any:
        """Execute a statement on a new cursor and return the cursor. See `Cursor.execute`."""
        return self.cursor().execute(*arguments, **options)

    def commit(self) -> None:
        """Commit the transaction, if one is open. Other writes have already been applied."""
        super().commit()
        self._has_autocommitted = False

    def rollback(self) -> None:
        """Roll back the transaction, if one is open.

        Without a transaction, writes since the last `commit()` cannot be undone. The first such
        call on a connection emits a `UserWarning`.
        """
        is_too_late = self._has_autocommitted and not self.in_transaction
        super().rollback()

        if is_too_late and not self._has_warned_of_rollback:
            self._has_warned_of_rollback = True
            warn(
                "rollback() cannot undo the writes since the last commit(), because pyrqlite.dbapi2 "
                "applies each write immediately. Connect with autocommit=False to use transactions",
                UserWarning,
            )

    def ping(self, reconnect: bool = True) -> None:
        """Check that the cluster is reachable.

        Raises:
            OperationalError: No node responded.
            ProgrammingError: The connection is closed and `reconnect` is false.
        """
        if self.closed and not reconnect:
            raise ProgrammingError(
                "the connection is closed: call ping(reconnect=True) to reopen it"
            )
        super().ping()
