"""The driver connection that Django exposes as `connection.connection`."""

from collections.abc import Callable
from typing import NoReturn

import pyrqlite
from django_rqlite.driver_cursor import DriverCursor

_USE_DEADLINE = "limit the duration of statements with the `deadline` option"
_USE_SERVER_EXTENSIONS = (
    'start every node with `-extensions-path` (see "Add an extension to a cluster" in the manual)'
)
_SERVER_DECIDES = "SQLite runs on the server, which chooses its own settings and limits"


def _unsupported(name: str, advice: str) -> Callable[..., NoReturn]:
    """Return a method that raises NotSupportedError with `advice`."""

    def method(*_: object, **__: object) -> NoReturn:
        raise pyrqlite.NotSupportedError(
            f"sqlite3's {name}() is not supported by Django's rqlite backend: {advice}"
        )

    return method


class DriverConnection(pyrqlite.Connection):
    """A driver connection that gives advice to packages that take it for a `sqlite3` connection."""

    _cursor_class = DriverCursor

    backup = _unsupported("backup", "use `pyrqlite backup`, or django-dbbackup's default connector")
    blobopen = _unsupported("blobopen", "read and write the whole value with SQL")
    deserialize = _unsupported("deserialize", "use `pyrqlite load`")
    enable_load_extension = _unsupported("enable_load_extension", _USE_SERVER_EXTENSIONS)
    getconfig = _unsupported("getconfig", _SERVER_DECIDES)
    getlimit = _unsupported("getlimit", _SERVER_DECIDES)
    interrupt = _unsupported("interrupt", _USE_DEADLINE)
    iterdump = _unsupported("iterdump", "use `pyrqlite backup`, and dump the copy with sqlite3")
    load_extension = _unsupported("load_extension", _USE_SERVER_EXTENSIONS)
    serialize = _unsupported("serialize", "use `pyrqlite backup`")
    set_authorizer = _unsupported("set_authorizer", "open a connection with `pyrqlite.sqlite3`")
    set_progress_handler = _unsupported("set_progress_handler", _USE_DEADLINE)
    set_trace_callback = _unsupported("set_trace_callback", "use Django's `execute_wrapper()`")
    setconfig = _unsupported("setconfig", _SERVER_DECIDES)
    setlimit = _unsupported("setlimit", _SERVER_DECIDES)
