"""Back up and restore the whole database."""

import os
import tempfile
import zlib
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from time import monotonic
from typing import Any, BinaryIO

import apsw

from rqlite_embedded._store.database import EmbeddedDatabase
from rqlite_embedded._store.session import SqliteSession
from rqlite_embedded._wire.results import Chunks

HEADER_SIZE = 32
_MAGIC = b"SQLite format"
_WAL = b"\x02\x02"
_DELETE = b"\x01\x01"
_MODE_OFFSET = 18
_CHUNK_SIZE = 1 << 16
_SCHEMA = """
    SELECT s.name, coalesce(t.type, s.type), s.tbl_name, s.sql
    FROM sqlite_schema AS s
    LEFT JOIN pragma_table_list AS t ON s.type = 'table' AND t.schema = 'main' AND t.name = s.name
    WHERE s.sql NOT NULL ORDER BY s.rowid
"""
_NOT_TABLES = ("index", "trigger", "view")
_HEX_TEXT = "iif({0} GLOB '*[^ -~]*', 'CAST(X''' || hex({0}) || ''' AS TEXT)', quote({0}))"


class InvalidDatabase(ValueError):
    """The uploaded data is not a valid SQLite database."""


def looks_like_sqlite(data: bytes) -> bool:
    """Return whether `data` starts with the SQLite file signature."""
    return len(data) > len(_MAGIC) and data.startswith(_MAGIC)


def compress(chunks: Chunks) -> Chunks:
    """Compress a stream of chunks with gzip."""
    packer = zlib.compressobj(1, wbits=31)
    with closing(chunks):
        for chunk in chunks:
            if packed := packer.compress(chunk):
                yield packed
    yield packer.flush()


def make(database: EmbeddedDatabase, form: str, *, vacuum: bool, tables: list[str]) -> Chunks:
    """Stream a consistent backup.

    `form` is "binary" (a WAL mode file), "delete" (a rollback journal mode file) or "sql" (a dump).
    """
    with database.reader() as session:
        if form == "sql":
            yield from _encode_in_chunks(dump(session, tables))
            return

        with tempfile.TemporaryDirectory(prefix="rqlite-") as folder:
            path = os.path.join(folder, "copy.sqlite")
            if vacuum:
                _vacuum(database, path)
            else:
                _copy_out(session, path)

            mode = _DELETE if vacuum or form == "delete" else _WAL
            with open(path, "r+b") as file:
                _set_mode(file, mode)
                while chunk := file.read(_CHUNK_SIZE):
                    yield chunk


def _encode_in_chunks(lines: Iterable[str]) -> Iterator[bytes]:
    """Encode lines as UTF-8 and group them into chunks of about `_CHUNK_SIZE` bytes."""
    chunk = bytearray()
    for line in lines:
        chunk += line.encode("utf-8")
        if len(chunk) >= _CHUNK_SIZE:
            yield bytes(chunk)
            chunk.clear()
    yield bytes(chunk)


def replace(database: EmbeddedDatabase, data: Iterable[bytes], time_limit: float) -> None:
    """Replace the database with the SQLite file in `data`, or raise InvalidDatabase."""
    with tempfile.TemporaryDirectory(prefix="rqlite-") as folder:
        path = os.path.join(folder, "loaded.sqlite")
        with open(path, "wb") as file:
            file.writelines(data)
            _set_mode(file, _DELETE)

        try:
            with closing(apsw.Connection(path)) as source:
                database.libraries.load(source)  # indexes and CHECKs may use extension functions
                end = monotonic() + time_limit
                source.set_progress_handler(lambda: monotonic() > end, 1000)

                for (problem,) in source.execute("PRAGMA quick_check").fetchall():
                    # An FTS4 index may legitimately lag behind its external content table.
                    if not str(problem).startswith(("ok", "malformed inverted index for FTS4")):
                        raise InvalidDatabase(f"invalid SQLite data: {problem}")

                database.writer.exclusively(lambda session: _copy_in(source, session))
        except apsw.InterruptError:
            raise InvalidDatabase(
                "the file's integrity check timed out: increase -time-limit"
            ) from None
        except apsw.Error as exc:
            raise InvalidDatabase(f"invalid SQLite data: {exc}") from None

    database.reopen()
    database.next_index()


def dump(session: SqliteSession, tables: list[str]) -> Iterator[str]:
    """Yield an SQL dump in fragments.

    If `tables` is not empty, only those tables are dumped, with their indexes, triggers and shadow
    tables. All views are dumped regardless.
    """
    connection = session.connection
    yield "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n"

    connection.execute("BEGIN")
    schema: list[Any] = connection.execute(_SCHEMA).fetchall()
    if tables:
        wanted = {name.lower() for name in tables}
        schema = [row for row in schema if _is_wanted(row[1], row[2].lower(), wanted)]

    # Dump SQLite's own tables, such as `sqlite_sequence`, after the user tables that they describe.
    for name, kind, _, sql in sorted(schema, key=lambda row: (row[0].startswith("sqlite_"), row)):
        if kind in _NOT_TABLES:
            continue

        if kind == "shadow" or name == "sqlite_sequence":  # an earlier statement has created it
            yield f"DELETE FROM {_quote(name)};\n"
        elif name == "sqlite_stat1":
            yield 'ANALYZE "sqlite_master";\n'
        elif name.startswith("sqlite_"):
            continue
        else:
            yield f"{sql};\n"
        if kind != "virtual":
            yield from _inserts(connection, name)

    for _, kind, _, sql in schema:
        if kind in _NOT_TABLES:
            yield f"{sql};\n"
    yield "COMMIT;\n"


def _is_wanted(kind: str, table: str, wanted: set[str]) -> bool:
    if kind == "shadow" and table.rpartition("_")[0] in wanted:
        return True
    return kind == "view" or table in wanted


def _inserts(connection: apsw.Connection, table: str) -> Iterator[str]:
    name = _quote(table)
    for row in _literals(connection, name):
        line = f"INSERT INTO {name} VALUES("
        for value in row:
            if type(value) is str and len(value) < _CHUNK_SIZE:
                line += value + ","
                continue

            # Copying a large value in one operation would hold the GIL for too long.
            starts = range(0, len(value), _CHUNK_SIZE)
            if type(value) is bytes:
                yield line + "X'"
                for start in starts:
                    yield value[start : start + _CHUNK_SIZE].hex().upper()
                line = "',"
            else:
                yield line
                for start in starts:
                    yield value[start : start + _CHUNK_SIZE]
                line = ","

        yield line[:-1] + ");\n"


def _literals(connection: apsw.Connection, table: str) -> Iterator[Any]:
    """Yield the rows of a table for an SQL dump.

    BLOBs are returned as bytes, and all other values as SQL literals. If a row contains invalid
    UTF-8, that row and all later rows are read with a query that hex-encodes every string that is
    not printable ASCII.
    """
    columns = [_quote(str(row[1])) for row in connection.execute(f"PRAGMA table_info({table})")]

    rows_read = 0
    for form in ("quote({0})", _HEX_TEXT):
        values = ",".join(
            f"iif(typeof({column})='blob', {column}, {form.format(column)})" for column in columns
        )
        query = f"SELECT {values} FROM {table} LIMIT -1 OFFSET {rows_read}"
        with suppress(UnicodeDecodeError):
            for row in connection.execute(query):
                rows_read += 1
                yield row
            return


def _quote(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _vacuum(database: EmbeddedDatabase, path: str) -> None:
    # Use a separate connection, because client sessions are not allowed to write files.
    database.check_path()
    with closing(apsw.Connection(database.path, flags=apsw.SQLITE_OPEN_READONLY)) as connection:
        connection.set_busy_timeout(5_000)
        database.libraries.load(connection)
        connection.execute("VACUUM INTO ?", (path,))


def _copy_out(session: SqliteSession, path: str) -> None:
    with closing(apsw.Connection(path)) as target:
        target.execute("PRAGMA journal_mode=OFF; PRAGMA synchronous=OFF").fetchall()
        with target.backup("main", session.connection, "main") as copy:
            copy.step(-1)


def _set_mode(file: BinaryIO, mode: bytes) -> None:
    """Write the journal mode into a database file's header, then rewind the file."""
    file.seek(_MODE_OFFSET)
    file.write(mode)
    file.seek(0)


def _copy_in(source: apsw.Connection, session: SqliteSession) -> None:
    target = session.connection
    size = target.pragma("page_size")
    if source.pragma("page_size") != size:
        # A WAL mode database cannot change its page size, so convert the source to match.
        path = f"{source.filename}-converted"
        source.execute(f"PRAGMA page_size={size}")
        source.execute("VACUUM INTO ?", (path,))  # a plain VACUUM may change rowids
        with closing(apsw.Connection(path)) as converted:
            _copy_in(converted, session)
        return

    target.authorizer = None  # safe, because the connection is replaced after the restore
    with target.backup("main", source, "main") as copy:
        copy.step(-1)
    target.execute("PRAGMA journal_mode=WAL").fetchall()
