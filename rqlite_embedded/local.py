"""The API without a socket: requests from this process, answered in the calling thread."""

from __future__ import annotations

import atexit
import json
import os
import secrets
import subprocess
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, BinaryIO, NoReturn

from .auth import CredentialStore
from .database import DatabaseInUse, EmbeddedDatabase, Fsync, StateFile
from .http import MAX_UPLOAD, HttpServer
from .results import Chunks
from .service import Service
from .status import NodeIdentity

_MEMORY = ":memory:"
_FILE = "file:"

_sharing: set[Handler] = set()
# By a forked process. To close them would touch the parent's files.
_inherited: set[Handler] = set()
_helpers: list[subprocess.Popen[str]] = []
_HELPER = "import sys; from rqlite_embedded.local import serve; serve(*sys.argv[1:])"


class Handler:
    """A database behind the API, without a socket. Thread safe; also a context manager."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._closed = False
        self._server: HttpServer | None = None

    def share(self) -> None:
        """Serve the other processes that open the file, until this one closes it or ends."""
        own, password = self._service, secrets.token_urlsafe()
        users = CredentialStore([("process", password, frozenset(("all",)))])
        service = Service(own.database, own.node, credentials=users)
        service.queue = own.queue
        self._server = HttpServer(service, max_body=MAX_UPLOAD)
        port = self._server.start("127.0.0.1", 0)
        own.database.announce(f"http://127.0.0.1:{port}", password)
        _sharing.add(self)

    def stop_sharing(self) -> None:
        """Finish what other processes have asked for, and refuse the rest."""
        if self._server is not None:
            _sharing.discard(self)
            self._server.stop()

    def leave_to_parent(self) -> None:
        """Let go of the sockets and the lock in a forked process: SQLite's connections cannot be used there."""
        assert self._server is not None
        self._closed = True
        self._server.leave_to_parent()
        self._service.database.leave_to_parent()

    def has_open(self, file: str) -> bool:
        """Return whether this is the database in a file."""
        return self._service.database.path == os.path.realpath(file)

    def handle(
        self, method: str, target: str, headers: Mapping[str, str], body: bytes
    ) -> tuple[int, dict[str, str], bytes]:
        """Answer one request: status, headers and body.

        ``target`` is path and query string, as in the first line of an HTTP request.
        Raises RuntimeError once the handler is closed.
        """
        status, response_headers, chunks = self.stream(method, target, headers, body)
        return status, response_headers, b"".join(chunks)

    def stream(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: bytes,
        upload: BinaryIO | None = None,
        is_gone: Callable[[], bool] | None = None,
    ) -> tuple[int, dict[str, str], Chunks]:
        """As ``handle``, with bodies that need not fit into memory.

        ``upload`` is a file that is read behind ``body``; the answer's body comes in pieces,
        which have to be closed by those who do not read them to the end. While a statement runs, it calls
        ``is_gone`` often, and is interrupted once that returns True.
        """
        if self._closed:
            raise RuntimeError("the database is closed")
        return self._service.stream(method, target, headers, body, upload, is_gone)

    def close(self) -> None:
        """Close the database. A second call does nothing."""
        self._closed = True
        if self not in _inherited:
            self.stop_sharing()
            self._service.close()

    def __enter__(self) -> Handler:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


@atexit.register
def _stop_sharing() -> None:
    for handler in list(_sharing):
        handler.stop_sharing()


def _after_fork() -> None:
    for handler in _sharing:
        handler.leave_to_parent()
    _inherited.update(_sharing)
    _sharing.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


def open_database(
    path: str | os.PathLike[str] | None = None,
    *,
    fk: bool = False,
    fsync: Fsync = "full",
    extensions: bool = False,
    extensions_path: str | os.PathLike[str] = "",
) -> Handler:
    """Open an SQLite file (``app.db``, ``file:app.db``) for requests from this process.

    None and ``:memory:`` give a temporary database. Raises DatabaseInUse, which tells how to reach the process
    that has the file open. Raises ExtensionError if an extension of ``extensions_path`` cannot be loaded.
    """
    file = locate(path, directory=False)
    settings: dict[str, Any] = {
        "fk": fk,
        "fsync": fsync,
        "extensions": extensions,
        "extensions_path": os.fspath(extensions_path),
    }
    if file is not None and any(handler.has_open(file) for handler in _inherited):
        _open_in_new_process(os.path.realpath(file), settings)
    database = EmbeddedDatabase(file, **settings)
    handler = Handler(Service(database, NodeIdentity(api_addr="localhost")))
    if file is not None:
        try:
            handler.share()
        except BaseException:
            handler.close()
            raise
    return handler


def _open_in_new_process(path: str, settings: Mapping[str, Any]) -> NoReturn:
    """Have another process serve the file until this one ends, and raise DatabaseInUse, which leads there.

    A forked process has what SQLite notes about its parent's locks, but not the locks. If it opened the file again,
    it might wait for ever for a write of its parent, and other programs could remove the write-ahead log.
    """
    while True:
        StateFile(f"{path}-lock").close()  # raises DatabaseInUse if any process serves the file
        helper = subprocess.Popen(
            [sys.executable, "-c", _HELPER, path, json.dumps(settings)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
            start_new_session=True,  # Ctrl-C is for this process
        )
        assert helper.stdout is not None
        if helper.stdout.readline():
            _helpers.append(helper)
        elif helper.wait():
            raise RuntimeError("the process that should serve it has failed, see its error output")


def serve(path: str, settings: str) -> None:
    """Serve a file until the standard input ends, unless another process does; print a line when it is open."""
    with suppress(DatabaseInUse), open_database(path, **json.loads(settings)):
        print("open", flush=True)
        sys.stdin.read()


def locate(path: str | os.PathLike[str] | None, *, directory: bool) -> str | None:
    """The SQLite file to open, None for a temporary one."""
    name = _MEMORY if path is None else os.fspath(path)
    if name.startswith(_FILE):
        name, directory = name[len(_FILE) :].partition("?")[0], False
    if name == _MEMORY:
        return None
    if directory:
        _make_directory(name)
        return os.path.join(name, "db.sqlite")
    return name


def _make_directory(name: str) -> None:
    """Make a directory that a loss of power does not take away with all that is in it."""
    if os.path.isdir(name):
        return
    parent = os.path.dirname(os.path.abspath(name))
    _make_directory(parent)
    os.makedirs(name, exist_ok=True)
    if os.name == "nt":
        return  # Windows does not open directories, and NTFS writes their changes down itself
    descriptor = os.open(parent, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
