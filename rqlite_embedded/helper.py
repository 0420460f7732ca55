"""Start and stop the helper process that serves a database file for an application.

POSIX locks belong to the process. Two SQLite libraries in one process, such as apsw's and the
`sqlite3` module's, cannot see each other's locks, and closing any descriptor of the file releases
them all. A server in the application's process could therefore lose commits.

| rule                                         | without it                                       |
|----------------------------------------------|--------------------------------------------------|
| the helper serves until a socket pair closes | it would outlive SIGKILL or `exec`               |
| `close` waits until the file is closed       | the last rows could still be in the WAL          |
| the process then lingers for a few seconds   | each web request would wait for Python's start   |
| the helper is not the application's child    | `os.wait()` would wait for it                    |
| the helper has its own process group         | Ctrl+C would stop it before the application      |
| the helper closes inherited descriptors      | it would keep a web server's port or a pipe open |
| Python starts without `site`                 | the application's startup hooks would run again  |

The application imports this module instead of the server. The helper runs `local.serve`.
"""

import _socket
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
    "from rqlite_embedded.local import serve; gc.freeze(); gc.enable(); serve(*sys.argv[1:])"
)
_MAX_STARTS = 3
_MAX_LINGERING = 4

# The helpers that have closed their files, oldest first. Some may have ended since.
_lingering: dict[tuple[object, ...], Helper] = {}


class HelperUnsupported(RuntimeError):
    """This application has no Python interpreter that could run the helper."""


class HelperError(RuntimeError):
    """The helper could not open the database. `extendedresult` is SQLite's code, as in apsw."""

    def __init__(self, message: str, extendedresult: int | None = None) -> None:
        super().__init__(message)
        self.extendedresult = extendedresult


def start_helper(path: str, settings: Mapping[str, Any]) -> Helper:
    """Return a process that serves the file at `path`, until its `close` or this process's end.

    `settings` are the keyword arguments of `open_database`.

    Raises:
        DatabaseInUse: Another process serves the file already.
        TypeError: A setting is invalid.
        HelperError: The file cannot be opened.
        HelperUnsupported: The application is frozen.
    """
    # Raise DatabaseInUse without the cost of a process.
    StateFile(f"{path}-lock", is_durable=False).close()

    encoded = json.dumps(dict(settings), default=os.fspath)
    key = (path, encoded, os.getpid(), os.geteuid())
    for _ in range(_MAX_STARTS):
        helper = _lingering.pop(key, None) or Helper(path, encoded, key)
        try:
            if helper.open():
                return helper
        except DatabaseInUse:
            helper.close()
            raise
        except BaseException:
            helper.stop()
            raise
        helper.stop()

    raise HelperError("the helper process has ended: see its error output")


class Helper:
    """A helper process. Each byte that it gets makes it open or close its file, and send a line."""

    def __init__(self, path: str, settings: str, key: tuple[object, ...]) -> None:
        self._path = path
        self._key = key
        self._owner = os.getpid()
        self._child, self._channel = _spawn(path, settings)
        self._identity = os.fstat(self._channel)
        self._is_new = True

    def open(self) -> bool:
        """Open the database, or raise the helper's error. Return False if the helper has ended."""
        if self._is_new:
            self._is_new = False
            process = self._ask(b"")
            self._reap()
            # A container's first process adopts all orphans, so the helper may be a child after all.
            with suppress(ChildProcessError):
                if process and os.waitpid(int(process), os.WNOHANG) == (0, 0):
                    self._child = int(process)

        line = self._ask(b"o")
        if not line:
            return False

        outcome, *details = json.loads(line)
        if outcome == "in use":
            raise DatabaseInUse(self._path, *details)
        if outcome == "invalid":
            raise TypeError(*details)
        if outcome == "failed":
            raise HelperError(*details)

        self.url, self.password = details
        return True

    def close(self) -> None:
        """Wait until the database is closed, and leave the process to the next `start_helper`.

        In a forked child, only close the inherited descriptor. Do not call this twice.
        """
        is_kept = False
        try:
            if os.getpid() == self._owner and self._ask(b"c"):
                is_kept = _lingering.setdefault(self._key, self) is self
        finally:
            if not is_kept:
                self.stop()
        _stop_lingering(keep=_MAX_LINGERING)

    def stop(self) -> None:
        """End the process, and wait for that. In a forked child, only close the descriptor."""
        is_owner = os.getpid() == self._owner
        if self._has_channel():
            with suppress(OSError), socket.socket(fileno=self._channel) as channel:
                if is_owner:  # a forked child may still have a copy
                    channel.shutdown(socket.SHUT_WR)
                    while channel.recv(1000):
                        continue

        self._channel = -1
        if is_owner:
            self._reap()

    def _ask(self, command: bytes) -> bytes:
        """Send a command, and return the answer, which is empty if the helper has ended."""
        if not self._has_channel():
            return b""

        channel = _socket.socket(fileno=self._channel)  # gevent's class would switch greenlets
        try:
            channel.setblocking(True)
            channel.send(command, getattr(socket, "MSG_NOSIGNAL", 0))
            with open(self._channel, "rb", closefd=False) as answers:
                return answers.readline()
        except ConnectionError:
            return b""
        finally:
            channel.detach()

    def _has_channel(self) -> bool:
        # A daemon closes all descriptors, which stops the helper, and then reuses their numbers.
        with suppress(OSError):
            return os.path.samestat(os.fstat(self._channel), self._identity)
        return False

    def _reap(self) -> None:
        child = self._child
        self._child = 0
        if child:
            with suppress(ChildProcessError):  # the application reaps all of its children
                os.waitpid(child, 0)


def _stop_lingering(keep: int = 0) -> None:
    for key in list(_lingering)[: -keep or None]:
        if helper := _lingering.pop(key, None):
            helper.stop()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_stop_lingering)


def _spawn(path: str, settings: str) -> tuple[int, int]:
    """Start the helper's first process. Return its ID and the descriptor of a socket to its stdin."""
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
        return pid, ours.detach()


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
