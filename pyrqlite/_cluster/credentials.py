"""Build the Authorization header for requests to a cluster.

The password may be a callable, which is called again after a 401 response. This allows password
rotation without restarting the application. `version` lets threads that were rejected at the same
time share one new password.
"""

import base64
import inspect
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from pyrqlite._runtime.fork_safety import with_lock
from pyrqlite._runtime.frames import hides_locals
from pyrqlite._transport.transport_options import TransportOptions
from pyrqlite.errors import AccessDeniedError, InterfaceError
from pyrqlite.options import Options


class Credentials:
    """Maintains the Authorization header in a cluster's shared transport options."""

    _lock: Any

    def __init__(self, options: Options, transport_options: TransportOptions) -> None:
        if ":" in (options.user or ""):
            raise InterfaceError(
                "HTTP basic authentication does not allow a colon in the user name: "
                "choose another name"
            )

        self._user = options.user
        self._password = options.password
        self._transport_options = transport_options
        # Incremented whenever the header changes.
        self.version = 0
        # Called after each 401.
        self.on_refusal: Callable[[], object] = lambda: None
        with_lock(self)

        # A password callable is not called until first use, because a slow call here could block
        # other connections.
        if not callable(self._password):
            self.load()

    def load(self) -> None:
        """Build the Authorization header if it has not been built yet.

        If the password is a callable, any exception that it raises propagates.
        """
        if not self.version and self._user is not None:
            with self._lock:
                if not self.version:
                    self._set_header()

    def renew(self, refused: int) -> bool:
        """Reload the password after a 401 response, and return whether it has changed.

        `refused` is the `version` that the server rejected. Raises AccessDeniedError if the
        password callable fails.
        """
        self.on_refusal()
        if self._user is None or not callable(self._password):
            return False
        with self._lock:
            if self.version == refused:  # otherwise another thread has already reloaded it
                try:
                    self._set_header()
                except Exception as error:
                    # Wrap the exception, or the driver would mistake it for an interrupt during a
                    # write.
                    raise AccessDeniedError(
                        "the node returned HTTP 401, and the password callable raised "
                        f"{type(error).__name__}. Nothing was applied"
                    ) from error
            return self.version != refused

    @hides_locals
    def _set_header(self) -> None:
        password: object = self._password
        if callable(self._password):
            password = self._password()

        if inspect.iscoroutine(password):
            password.close()
        if callable(self._password) and not isinstance(password, str):
            raise InterfaceError("the password callable must return a str and must not be async")

        header = _basic(f"{self._user}:{password or ''}")
        if header != self._transport_options.headers.get("Authorization"):
            self._transport_options.set_authorization(header)
            self.version += 1


def has_credentials(options: Options) -> bool:
    """Return whether requests carry credentials, from the options or from a `requests.Session`."""
    if options.user is not None:
        return True

    session = options.session
    if session is None:
        return False
    if session.auth or "Authorization" in session.headers:
        return True

    from requests.utils import get_netrc_auth

    return session.trust_env and any(get_netrc_auth(str(node)) for node in options.nodes())


def _basic(pair: str) -> str:
    with suppress(UnicodeEncodeError):  # the exception would expose the password
        encoded = base64.b64encode(pair.encode(errors="surrogateescape"))
        return f"Basic {encoded.decode()}"
    raise InterfaceError("the user name or password is not valid Unicode")
