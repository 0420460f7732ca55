"""The connection of pyrqlite 2. New code uses `pyrqlite.connect`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from pyrqlite import connection
from pyrqlite.constants import UNLIMITED_REDIRECTS
from pyrqlite.cursors import Cursor
from pyrqlite.errors import InterfaceError, ProgrammingError, hides_locals
from pyrqlite.options import DEFAULT_PORT, make_options
from pyrqlite.types import PARSE_COLNAMES, PARSE_DECLTYPES

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable

    from pyrqlite._engine.engine_session import EngineSession


class Connection(connection.Connection):
    """A connection that applies each statement at once: programs for version 2 need not call commit().

    `scheme` is `http`, `https`, `:memory:` or a URL. `timeout` is in seconds; `connect_timeout` is its older name.
    `options` takes the other options of `pyrqlite.connect`, but `exactly_once` is False by default. If the
    connection is used after close(), it opens again.
    """

    _cursor_class = Cursor
    _interface = "pyrqlite.dbapi2"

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
        self.timeout = self.connect_timeout = connect_timeout or timeout
        options.setdefault("autocommit", True)
        if scheme is not None:
            options["target" if ":" in scheme else "scheme"] = scheme
        if "exactly_once=" not in (options.get("target") or ""):  # a URL may set it
            options.setdefault("exactly_once", False)
        if user is not None and password is not None:
            options.update(user=user, password=password)
        seconds = None if self.timeout is None else float(self.timeout)
        if isinstance(port, str) and not port.strip().isdecimal():
            # int() would quote it, and in an address that was split at the wrong colon it is the password.
            raise InterfaceError("a port is a number from 1 to 65535")
        # The defaults of this signature must not contradict the URL.
        if host != "localhost":
            options["host"] = host
        if detect_types:
            options["detect_types"] = detect_types
        port_of_scheme = 443 if scheme == "https" or ssl_context else 80
        super().__init__(
            make_options(
                port=port_of_scheme if port is None else int(port),
                ssl_context=ssl_context,
                timeout=seconds,
                connect_timeout=seconds,
                **options,
            )
        )
        if self.options.is_embedded:
            self.scheme, self.host, self.port = scheme, host, port
        else:
            node = self.options.nodes()[0]
            self.scheme = node.scheme
            self.host, self.port = (node.host, node.port) if "target" in options else (host, port)
        self.ssl_context = ssl_context
        # It limits nothing. Followers passed the requests of version 2 on, so even 0 reached the leader.
        self.max_redirects = max_redirects
        self.detect_types = self.options.detect_types
        self.parse_decltypes = self.detect_types & PARSE_DECLTYPES
        self.parse_colnames = self.detect_types & PARSE_COLNAMES

    @property
    def _session(self) -> EngineSession:
        """The session; a new one after close(). An embedded server stays closed, since its data may be gone."""
        if self.closed and not self.options.is_embedded:
            with self._lock:
                self._session_or_none = self._session_or_none or self._new_session()
        return super()._session

    def execute(self, *arguments: Any, **options: Any) -> Any:
        """Run one statement on a new cursor and return that: see `Cursor.execute`."""
        return self.cursor().execute(*arguments, **options)

    def ping(self, reconnect: bool = True) -> None:
        """Raise OperationalError if no node answers; without `reconnect`, ProgrammingError after close()."""
        if self.closed and not reconnect:
            raise ProgrammingError("the connection is closed: ping(reconnect=True) opens it again")
        super().ping()
