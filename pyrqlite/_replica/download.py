"""Download the leader's database into a temporary file beside the replica.

That is how a replica starts, and how it recovers when the change log cannot bring it up to date. The temporary
file keeps readers from seeing a partial download.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO

from pyrqlite._cluster.failover import send_request
from pyrqlite._database.schema_loader import renewed_schema
from pyrqlite._database.state.session import Session, send_statements
from pyrqlite._feed.enable_tracking import track
from pyrqlite._protocol.endpoints import QUERY
from pyrqlite._replica.file_writer import Copy
from pyrqlite._replica.lock_file import open_private
from pyrqlite._replica.offline_metadata import SERVER_QUERIES, answers_of
from pyrqlite._transport.sans_io import Flow, LocalFailure, Request, RequestKind

SUFFIX = "-pyrqlite-download"
# The default format holds a lock of the server, so that the downloads of other machines fail.
_BACKUP = Request(
    "GET", "/db/backup", None, RequestKind.ADMIN, None, {"fmt": "delete"}, wants_redirect=True
)
# The byte of SQLite's header that is 2 for a file with a WAL.
_WRITE_VERSION = 18


class _Sink:
    """Writes the body of a response to a file."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file

    def begin(self, length: int | None) -> None:
        with _as_local():
            self._file.seek(0)
            self._file.truncate()

    def write(self, piece: bytes, /) -> None:
        with _as_local():
            self._file.write(piece)


@contextmanager
def _as_local() -> Iterator[None]:
    """Keep a transport from taking an error of the disk for one of the network."""
    try:
        yield
    except OSError as error:
        raise LocalFailure(str(error)) from error


@contextmanager
def temporary_path(replica: str) -> Iterator[str]:
    """Yield the path for a download, and delete the file before and afterwards. The caller has the lock."""
    path, process = replica + SUFFIX, os.getpid()
    _remove(path)  # of a process that was killed
    try:
        yield path
    finally:
        if os.getpid() == process:
            _remove(path)


def _remove(path: str) -> None:
    for suffix in ("", "-wal", "-shm", "-journal"):
        with suppress(FileNotFoundError):
            os.remove(path + suffix)


def download(session: Session, path: str, addresses: Collection[str]) -> Flow[Copy | None]:
    """Track all tables, and return a copy of the leader's database; None if the log has gone meanwhile.

    The backup resets `schema_version`. So we read the version first, and the first poll has to confirm it.
    """
    schema = yield from renewed_schema(session)
    if not session.database.schema_cache.tracked_names.has_all:
        schema = yield from track(session)
    texts, timeout = [*SERVER_QUERIES.values()], session.options.timeout
    answer = yield from send_statements(session, QUERY, texts, timeout, RequestKind.READ)
    answers = answers_of(answer.results)
    with open(open_private(path, os.O_EXCL), "r+b") as file:
        request = _BACKUP._replace(timeout=timeout, download=_Sink(file))
        yield from send_request(session.cluster, request)
        file.seek(_WRITE_VERSION)
        is_own_file = file.read(1) == b"\x02"
    copy, is_prepared = Copy(path), False
    try:
        # An old server knows no such format. It sends its own file, which may be older than the schema.
        version = copy.connection.pragma("schema_version") if is_own_file else schema.version
        is_prepared = copy.prepare(version, schema.enforces_foreign_keys, addresses, answers)
    finally:
        if not is_prepared:
            copy.connection.close()
    return copy if is_prepared else None
