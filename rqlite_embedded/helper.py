"""Start and stop the helper process that serves a database file for an application.

POSIX locks belong to the process. Two SQLite libraries in one process, such as apsw's and the
`sqlite3` module's, cannot see each other's locks, and closing any descriptor of the file releases
them all. A server in the application's process could therefore lose commits.

| rule                                         | without it                                       |
|----------------------------------------------|--------------------------------------------------|
| the helper serves until a socket pair closes | it would outlive SIGKILL or `exec`               |
| `close` waits for the helper's exit          | the last rows could still be in the WAL          |
| the helper is not the application's child    | `os.wait()` would wait for it                    |
| the helper has its own process group         | Ctrl+C would stop it before the application      |
| the helper closes inherited descriptors      | it would keep a web server's port or a pipe open |
| Python starts without `site`                 | the application's startup hooks would run again  |

The application imports this module instead of the server. The helper runs `lingering.serve`.
"""

import json
import os
import socket
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from rqlite_embedded._store.state_file import DatabaseInUse, StateFile

# The helper searches the application's `sys.path` after the standard library.
_SEARCH_PATH = "RQLITE_EMBEDDED_SEARCH_PATH"
# Garbage collection would take a third of the time that the imports and the exit need.
_PROGRAM = (
    "import gc, os, sys; gc.disable(); os.closerange(3, 4096); os.fork() and os._exit(0); "
    f"sys.path += os.environ['{_SEARCH_PATH}'].split(':'); "
    "from rqlite_embedded.lingering import serve; "
    "gc.freeze(); gc.enable(); serve(*sys.argv[1:])"
)
_MAX_STARTS = 3


class HelperUnsupported(RuntimeError):
    """This application has no Python interpreter that could run the helper."""


class HelperError(RuntimeError):
    """The helper could not open the database. `extendedresult` is SQLite's code, as in apsw."""

    def __init__(self, message: str, extendedresult: int | None = None) -> None:
        super().__init__(message)
        self.extendedresult = extendedresult


class Helper:
    """A process that serves the file at `path`, until `close` is called or this process ends.

    `settings` are the keyword arguments of `open_database`.

    Raises:
        DatabaseInUse: Another process serves the file already.
        TypeError: A setting is invalid.
        HelperError: The file cannot be opened.
        HelperUnsupported: The application is frozen.
    """

    def __init__(self, path: str, settings: Mapping[str, Any]) -> None:
        # Raise DatabaseInUse without the cost of a process.
        StateFile(f"{path}-lock", is_durable=False).close()

        self._owner = os.getpid()
        for _ in range(_MAX_STARTS):
            self._pid, self._channel = _spawn(path, json.dumps(dict(settings), default=os.fspath))
            self._identity = os.fstat(self._channel)
            try:
                with open(self._channel, "rb", closefd=False) as channel:
                    line = channel.readline()
                if line:
                    self.url, self.password = self._read_address(path, line)
                    return
            except BaseException:
                self.close()
                raise
            self.close()  # it may have been killed

        raise HelperError("the helper process has ended: see its error output")

    def _read_address(self, path: str, line: bytes) -> tuple[str, str]:
        """Return the address that the helper has reported, or raise its error."""
        pid, outcome, *details = json.loads(line)
        self._reap()
        # A container's first process adopts all orphans, so the helper may be a child after all.
        with suppress(ChildProcessError):
            if os.waitpid(pid, os.WNOHANG) == (0, 0):
                self._pid = pid

        if outcome == "in use":
            raise DatabaseInUse(path, *details)
        if outcome == "invalid":
            raise TypeError(*details)
        if outcome == "failed":
            raise HelperError(*details)

        url, password = details
        return url, password

    def close(self) -> None:
        """Stop the helper, and wait until it has closed the database.

        In a forked child, only close the inherited descriptor. A second call does nothing.
        """
        descriptor = self._channel
        self._channel = -1
        if descriptor < 0:
            return

        is_owner = os.getpid() == self._owner
        # A daemon closes all descriptors, which stops the helper, and then reuses their numbers.
        with suppress(OSError):
            if os.path.samestat(os.fstat(descriptor), self._identity):
                with socket.socket(fileno=descriptor) as channel:
                    if is_owner:  # a forked child may still have a copy
                        channel.shutdown(socket.SHUT_WR)
                        os.set_blocking(descriptor, True)
                        while os.read(descriptor, 1000):  # until the helper has ended
                            continue

        if is_owner:
            self._reap()

    def _reap(self) -> None:
        child = self._pid
        self._pid = 0
        if child:
            with suppress(ChildProcessError):  # the application reaps all of its children
                os.waitpid(child, 0)


def _spawn(path: str, settings: str) -> tuple[int, int]:
    """Start the helper's parent, and return its process ID and the descriptor of a socket to its stdin."""
    python = _interpreter()
    flags = "-SPE" if sys.flags.ignore_environment else "-SP"

    # An editable installation is not on `sys.path`.
    installed_in = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
    folders = [folder for folder in sys.path if isinstance(folder, str)]
    environment = {**os.environ, _SEARCH_PATH: ":".join([*folders, installed_in])}
    environment.pop("PYTHONPATH", None)

    ours, theirs = socket.socketpair()
    with ours, theirs:
        # Unlike gevent's `subprocess`, this does not let another greenlet open the database too.
        pid = os.posix_spawn(
            python,
            [python, flags, "-c", _PROGRAM, path, settings],
            environment,
            file_actions=[
                (os.POSIX_SPAWN_DUP2, theirs.fileno(), 0),
                (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
            ],
            setpgroup=0,
            setsigmask=(),
        )
        descriptor = ours.detach()

    os.set_blocking(descriptor, True)
    return pid, descriptor


def _interpreter() -> str:
    """Return the path of this process's Python, or raise HelperUnsupported."""
    python = sys.executable or ""
    if not os.path.basename(python).lower().startswith("python"):  # a server such as uWSGI
        name = f"python{sys.version_info.major}.{sys.version_info.minor}{sys.abiflags}"
        python = os.path.join(sys.base_exec_prefix, "bin", name)

    if getattr(sys, "frozen", False):
        raise HelperUnsupported("the application is frozen")
    if not os.path.isfile(python):
        raise HelperUnsupported(f"{python} does not exist")
    return python
