"""The program of a helper process (see `helper.py`), which outlives the closing of its file.

A request with the parameter `close` leaves the file complete and unlocked, as if the helper had
ended. A checkpoint would be faster, but SQLite would apply its cached pages and the WAL's index to a
backup that is copied over the file.

Opening the file and its WAL again takes longer than most queries. They therefore read the closed file
without locks, and count only if its fingerprint is the same before and after. Other requests open it.
"""

import json
import os
import re
import signal
import socket
import sys
import threading
from contextlib import suppress
from math import inf
from time import monotonic

import apsw

from rqlite_embedded._store.database import EmbeddedDatabase
from rqlite_embedded._store.libraries import ExtensionError
from rqlite_embedded._store.open_files import OpenFiles, was_deleted_as
from rqlite_embedded._store.state_file import DatabaseInUse
from rqlite_embedded._wire.exchange import ServerRequest, ServerResponse, error
from rqlite_embedded.local import SHUTDOWN_TIMEOUT, SharedService, describe

LINGER_SECONDS = 5.0
_PRAGMA_OF_WAL = re.compile(rb"journal_mode|data_version", re.IGNORECASE)


class LingeringService(SharedService):
    """Closes the file on request, and opens it again when necessary."""

    def __init__(self, database: EmbeddedDatabase) -> None:
        super().__init__(database)
        self.linearizable = True  # only strong reads need the log's index
        self._first_path = database.path
        # Never closed, because that would release the locks that SQLite has on the file.
        self._descriptor = os.open(database.path, os.O_RDONLY)

        self._lock = threading.Lock()
        self._running = 0
        self._is_closing = False
        self._idle_since = inf
        self._fingerprint = ""  # of the closed file

    @property
    def _files(self) -> OpenFiles:
        assert self.database.files is not None
        return self.database.files

    def respond(self, request: ServerRequest) -> ServerResponse:
        """Dispatch a request. `close` follows the running ones, or returns the fingerprint."""
        is_close = "close" in request.params
        with self._lock:
            self._running += 1
            self._idle_since = inf
            self._is_closing = self._is_closing or is_close

        try:
            if not is_close:
                return super().respond(request)
        finally:
            with self._lock:
                self._running -= 1
                if self._is_closing and not self._running:
                    self._close_file()
        return ServerResponse(body=self._fingerprint.encode())

    def _close_file(self) -> None:
        self._is_closing = False
        self._idle_since = monotonic()
        if self.database.is_open:
            self.database.suspend()
            self._fingerprint = self._files.seal()

    def _dispatch(self, request: ServerRequest) -> ServerResponse:
        fingerprint = self._fingerprint
        if fingerprint and _is_plain_query(request) and self._is_readable(fingerprint):
            with suppress(apsw.Error):  # another program may be writing the file
                response = super()._dispatch(request)
                if self._files.fingerprint() == fingerprint or self._is_readable(fingerprint):
                    return response

        with self._lock:
            if not self.database.is_open:
                self.database.check_path()  # a refused write must not end the queries
                self._fingerprint = ""
                try:
                    self.database.resume()
                except DatabaseInUse:  # the driver then looks for the other server
                    return error(503, "leader not found")
                self.database.announce(self.url, self.password)
        return super()._dispatch(request)

    def _is_readable(self, fingerprint: str) -> bool:
        # As with `sqlite3`, a connection can go on reading a file that was deleted or replaced.
        return self._files.is_complete(fingerprint) or was_deleted_as(self._descriptor, fingerprint)

    def is_needed(self) -> bool:
        """Return whether the helper should keep running."""
        if monotonic() < self._idle_since + LINGER_SECONDS:
            return True
        # An open connection could not tell the next helper that its folder has been renamed.
        return self.database.path != self._first_path and not self._files.have_moved


def _is_plain_query(request: ServerRequest) -> bool:
    is_query = request.path == "/db/query" and request.params.level != "strong"
    return is_query and not _PRAGMA_OF_WAL.search(request.peek(sys.maxsize))


def serve(path: str, settings: str) -> None:
    """Open a file, report the outcome on stdin, and serve until that closes."""
    channel = socket.socket(fileno=os.dup(0))  # stdin itself stays open until the process ends
    channel.settimeout(LINGER_SECONDS / 5)
    signal.signal(signal.SIGTERM, lambda *_: channel.shutdown(socket.SHUT_RD))

    server = None
    outcome: list[object]
    try:
        # The index need not survive a power cut, which none of the helper's clients would.
        database = EmbeddedDatabase(path, **json.loads(settings), syncs_index=False)
        service = LingeringService(database)
        server = service.start()
        outcome = ["open", service.url, service.password]
    except DatabaseInUse as in_use:
        outcome = ["in use", in_use.url, in_use.password]
    except (TypeError, ExtensionError) as invalid:
        outcome = ["invalid", str(invalid)]
    except Exception as failure:
        outcome = ["failed", describe(failure), getattr(failure, "extendedresult", None)]

    with suppress(OSError), channel:  # the application may have ended already
        channel.sendall(json.dumps([os.getpid(), *outcome]).encode() + b"\n")
        while server and service.is_needed():
            with suppress(TimeoutError):
                channel.recv(1)
                break

    if server is not None:
        server.stop()
        database.close(SHUTDOWN_TIMEOUT)
