"""Copies of the whole database, out and in."""

from __future__ import annotations

import os
import tempfile
import zlib
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from time import monotonic
from typing import Any, BinaryIO

import apsw

from .database import EmbeddedDatabase
from .results import Chunks
from .session import SqliteSession

HEADER_SIZE = 32
_MAGIC = b"SQLite format"
_WAL, _DELETE = b"\x02\x02", b"\x01\x01"
_MODE_OFFSET = 18
_CHUNK_SIZE = 1 << 16
_HEX_TEXT = "iif({0} GLOB '*[^ -~]*', 'CAST(X''' || hex({0}) || ''' AS TEXT)', quote({0}))"


class InvalidDatabase(ValueError):
    """The bytes are not a sound SQLite database."""


def looks_like_sqlite(data: bytes) -> bool:
    """Whether the bytes begin as an SQLite file does."""
    return len(data) > len(_MAGIC) and data.startswith(_MAGIC)


def compress(chunks: Chunks) -> Chunks:
    """``chunks`` in gzip's format."""
    packer = zlib.compressobj(1, wbits=31)
    with closing(chunks):
        yield from filter(None, map(packer.compress, chunks))
    yield packer.flush()


def make(database: EmbeddedDatabase, form: str, *, vacuum: bool, tables: list[str]) -> Chunks:
    """A consistent copy: ``form`` is binary (in WAL mode), delete (not in WAL mode) or sql."""
    with database.reader() as session:
        if form == "sql":
            yield from _gathered(dump(session, tables))
            return
        with tempfile.TemporaryDirectory(prefix="rqlite-") as folder:
            path = os.path.join(folder, "copy.sqlite")
            if vacuum:
                _vacuum(database, path)
            else:
                _copy_out(session, path)
            with open(path, "r+b") as file:
                _set_mode(file, _DELETE if vacuum or form == "delete" else _WAL)
                yield from iter(lambda: file.read(_CHUNK_SIZE), b"")


def _gathered(lines: Iterable[str]) -> Iterator[bytes]:
    """Lines as pieces of some size."""
    chunk = bytearray()
    for line in lines:
        chunk += line.encode("utf-8")
        if len(chunk) >= _CHUNK_SIZE:
            yield bytes(chunk)
            chunk.clear()
    yield bytes(chunk)


def replace(database: EmbeddedDatabase, data: Iterable[bytes], time_limit: float) -> None:
    """Put the database in ``data`` in the place of the present one. Raises InvalidDatabase."""
    with tempfile.TemporaryDirectory(prefix="rqlite-") as folder:
        path = os.path.join(folder, "loaded.sqlite")
        with open(path, "wb") as file:
            file.writelines(data)
            _set_mode(file, _DELETE)
        try:
            with closing(apsw.Connection(path)) as source:
                database.libraries.load(source)  # an index or a CHECK may call their functions
                end = monotonic() + time_limit
                source.set_progress_handler(lambda: monotonic() > end, 1000)
                for (problem,) in source.execute("PRAGMA quick_check").fetchall():
                    # An FTS4 index may lag behind the table that has its content.
                    if not str(problem).startswith(("ok", "malformed inverted index for FTS4")):
                        raise InvalidDatabase(f"invalid SQLite data: {problem}")
                database.writer.exclusively(lambda session: _copy(source, session))
        except apsw.InterruptError:
            raise InvalidDatabase("the file was not checked in time: see -time-limit") from None
        except apsw.Error as exc:
            raise InvalidDatabase(f"invalid SQLite data: {exc}") from None
    database.reopen()
    database.next_index()


def dump(session: SqliteSession, tables: list[str]) -> Iterator[str]:
    """The database as SQL text, in parts; ``tables`` limits the tables, not indexes, triggers and views."""
    connection = session.connection
    yield "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n"
    connection.execute("BEGIN")
    query = "SELECT name, type, sql FROM sqlite_schema WHERE sql NOT NULL"
    schema: list[Any] = connection.execute(query).fetchall()
    # SQLite's own tables appear only with those that they describe.
    for name, kind, sql in sorted(schema, key=lambda row: (row[0].startswith("sqlite_"), row)):
        if kind != "table" or (tables and name not in tables):
            continue
        if name == "sqlite_sequence":
            yield 'DELETE FROM "sqlite_sequence";;\n'
        elif name == "sqlite_stat1":
            yield 'ANALYZE "sqlite_master";;\n'
        elif name.startswith("sqlite_"):
            continue
        else:
            yield f"{sql};\n"
        yield from _inserts(connection, name)
    yield from (f"{sql};\n" for _, kind, sql in schema if kind != "table")
    yield "COMMIT;\n"


def _inserts(connection: apsw.Connection, table: str) -> Iterator[str]:
    name = _quote(table)
    for row in _literals(connection, name):
        line = f"INSERT INTO {name} VALUES("
        for value in row:
            if type(value) is str and len(value) < _CHUNK_SIZE:
                line += value + ","
                continue
            # To copy a long value at a stretch would stop all other threads.
            is_blob = type(value) is bytes
            yield line + "X'" if is_blob else line
            for start in range(0, len(value), _CHUNK_SIZE):
                part = value[start : start + _CHUNK_SIZE]
                yield part.hex().upper() if is_blob else part
            line = "'," if is_blob else ","
        yield line[:-1] + ");\n"


def _literals(connection: apsw.Connection, table: str) -> Iterator[Any]:
    """Yield rows as SQL, but BLOBs as bytes. After a text that is not UTF-8, only ASCII stays readable."""
    columns = [_quote(str(row[1])) for row in connection.execute(f"PRAGMA table_info({table})")]
    done = 0
    for form in ("quote({0})", _HEX_TEXT):
        values = ",".join(f"iif(typeof({c})='blob', {c}, {form.format(c)})" for c in columns)
        with suppress(UnicodeDecodeError):
            for row in connection.execute(f"SELECT {values} FROM {table} LIMIT -1 OFFSET {done}"):
                done += 1
                yield row
            return


def _quote(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _vacuum(database: EmbeddedDatabase, path: str) -> None:
    # Clients' sessions may not write files.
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
    """Write the journal mode into the header of a database file, and go to its start."""
    file.seek(_MODE_OFFSET)
    file.write(mode)
    file.seek(0)


def _copy(source: apsw.Connection, session: SqliteSession) -> None:
    target = session.connection
    size = target.pragma("page_size")
    if source.pragma("page_size") != size:
        # A database in WAL mode keeps its page size for ever: the copy has to take it on.
        source.execute(f"PRAGMA page_size={size}")
        source.execute("VACUUM")
    target.authorizer = None  # this is no client's work, and a new connection follows
    with target.backup("main", source, "main") as copy:
        copy.step(-1)
    target.execute("PRAGMA journal_mode=WAL").fetchall()
