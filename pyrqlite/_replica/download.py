"""Download the leader's database into a temporary file beside the replica.

That is how a replica starts, and how it recovers when the change log cannot bring it up to date. The temporary
file keeps readers from seeing a partial download.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator
from contextlib import closing, contextmanager, suppress
from typing import BinaryIO

from pyrqlite._cluster.failover import send_request
from pyrqlite._database.schema_loader import current_schema, renewed_schema
from pyrqlite._database.state.session import Session, send_query, send_repeatable, send_statements
from pyrqlite._database.system_tables.capture_triggers import check_format, has_newer_format
from pyrqlite._feed.enable_tracking import track
from pyrqlite._plan.binding.system_table_names import CHANGES, CREATE, VERSIONS, create
from pyrqlite._protocol.endpoints import QUERY
from pyrqlite._replica.lock_file import open_private
from pyrqlite._replica.offline_metadata import SERVER_QUERIES, metadata_of
from pyrqlite._replica.replica_writer import DatabaseCopy
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.schema_queries import SIZE_OF_TABLES
from pyrqlite._transport.sans_io import Flow, LocalFailure, Request, RequestKind
from pyrqlite.errors import OutcomeUnknownError

SUFFIX = "-pyrqlite-download"
_COMPACT = "-compact"
# A node sends nothing until it has made its copy, so `timeout` would be too short. The watchdog notices a node that
# fails in that time; this limit is for one that stops in the middle of the file.
_SILENT_SECONDS = 600.0
# As a WRITE it is not sent again after a lost answer, while the node may still be copying.
# The default format holds a lock of the server, so that the downloads of other machines fail.
_BACKUP = Request(
    "GET", "/db/backup", None, RequestKind.WRITE, None, {"fmt": "delete"}, wants_redirect=True
)
# The byte of SQLite's header that is 2 for a file with a WAL.
_WRITE_VERSION = 18


class DownloadLostError(Exception):
    """A node was asked for its database, and has not sent all of it."""


class _Sink:
    """Writes the body of a response to a file."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file

    def begin(self, length: int | None) -> None:
        with _as_local():
            self._file.seek(0)
            self._file.truncate()

    def write(self, chunk: bytes, /) -> None:
        with _as_local():
            self._file.write(chunk)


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
    for suffix in ("", "-wal", "-shm", "-journal", _COMPACT, f"{_COMPACT}-journal"):
        with suppress(FileNotFoundError):
            os.remove(path + suffix)


def leader_schema(session: Session) -> Flow[tuple[int, bool]]:
    """Return the leader's `schema_version`, and whether the user has any table. That takes no Raft entry.

    Raises NotSupportedError if the triggers are known to be of a newer format.
    """
    cached = session.database.schema_cache.schema
    if cached and has_newer_format(cached):
        check_format((yield from current_schema(session)) or cached)
    query = f"SELECT schema_version, ({SIZE_OF_TABLES}) FROM pragma_schema_version"
    version, size = (yield from send_query(session, [query])).results[0].check().values[0]
    return version, size > 0


def _prepare_database(session: Session) -> Flow[Schema]:
    """Track all tables, and create all of the driver's own: a later one would cause another download."""
    schema = yield from renewed_schema(session)
    if not session.database.schema_cache.tracked_names.has_all:
        schema = yield from track(session)
    if missing := sorted(CREATE.keys() - schema.tables.keys() - {VERSIONS, CHANGES}):
        for result in (yield from send_repeatable(session, [*map(create, missing)])).results:
            result.check()
        schema = yield from renewed_schema(session)
    return schema


def download(session: Session, path: str, addresses: Collection[str]) -> Flow[DatabaseCopy | None]:
    """Track all tables, and return a copy of the leader's database; None if the log has gone meanwhile.

    The backup resets `schema_version`. So we read the version first, and the first poll has to confirm it.
    """
    schema = yield from _prepare_database(session)
    texts, timeout = [*SERVER_QUERIES.values()], session.options.timeout
    batch_result = yield from send_statements(session, QUERY, texts, timeout, RequestKind.READ)
    metadata = metadata_of(batch_result.results)
    with open(open_private(path, os.O_EXCL), "r+b") as file:
        request = _BACKUP._replace(timeout=max(timeout or 0, _SILENT_SECONDS), download=_Sink(file))
        try:
            yield from send_request(session.cluster, request)
        except OutcomeUnknownError as error:
            raise DownloadLostError(f"{error.node}: {error.attempts[-1].cause}") from error
        file.seek(_WRITE_VERSION)
        is_own_file = file.read(1) == b"\x02"
    copy = DatabaseCopy(path)
    with closing(copy.connection):
        # An old server knows no such format. It sends its own file, which may be older than the schema.
        version = copy.connection.pragma("schema_version") if is_own_file else schema.version
        if not copy.prepare(version, schema.enforces_foreign_keys, addresses, metadata):
            return None
        is_compact = copy.compact_into(path + _COMPACT)
    if is_compact:
        os.replace(path + _COMPACT, path)
    copy = DatabaseCopy(path)
    copy.skip_journal()
    return copy
