"""Validate an SQL file, such as a dump, before sending it to the server.

The file runs on each node's shared write connection. A truncated file would leave a transaction
open there, and a PRAGMA would stay in effect for all clients. This module determines whether a file
is complete, which statements to skip, and which settings to restore afterwards.

Files can be large, so they are memory-mapped and only the relevant statements are parsed.
"""

from __future__ import annotations

import codecs
import mmap
import os
import re
from dataclasses import dataclass, field
from typing import BinaryIO

from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import words
from pyrqlite._sql.pragma import PragmaKind, pragma_kind, pragma_name, refuse
from pyrqlite._sql.schema import INTERNAL_PREFIX
from pyrqlite._sql.script_digest import ScriptDigest
from pyrqlite._sql.statement import Statement, parse, parse_once
from pyrqlite.errors import ProgrammingError

_MIB = 1 << 20
_STRINGS = rb"""'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--[^\n]*|/\*.*?(?:\*/|\Z)"""
# Match up to the next semicolon outside strings and comments, or up to an unterminated string.
# SQLite allows unterminated comments. Repetitions are capped to bound the regex engine's memory.
_PARTS = re.compile(rb"""(?:[^;'"`\[/-]+|%s|[/-]){0,1000}(;)?""" % _STRINGS, re.DOTALL)
_LEAD = re.compile(
    rb"""(?:\s|--[^\n]*\n|/\*.*?(?:\*/|\Z)|\xef\xbb\xbf)*+(\w+(?:\s+\w+){0,2})?""", re.DOTALL
)
_TRIGGER = re.compile(rb"CREATE(\s+TEMP|\s+TEMPORARY)?\s+TRIGGER", re.IGNORECASE)
_ABOUT_OWN_TABLE = re.compile(
    rb"""\s*(?:CREATE\s+TABLE|INSERT\s+INTO|CREATE TRIGGER "\w+" AFTER INSERT ON|CREATE INDEX \w+ ON)"""
    rb"""\s+["'`\[]?(%s\w+)""" % INTERNAL_PREFIX.encode(),
    re.IGNORECASE,
)
_INSERT = re.compile(rb"""\s*INSERT\s+INTO\s+(?:(?:"[^"]*")++|\w+)(?=[\s(])""", re.IGNORECASE)
_UPSERT = re.compile(rb"CONFLICT", re.IGNORECASE)
_DUMP_VERBS = ("ANALYZE", "CREATE", "DELETE", "INSERT")
# Settings that a file may change temporarily. All default to off, except foreign_keys with -fk.
_RESTORABLE = words(
    """
    case_sensitive_like defer_foreign_keys foreign_keys ignore_check_constraints legacy_alter_table
    recursive_triggers writable_schema
    """
)


@dataclass
class ScriptFile:
    """The result of analyzing an SQL file.

    Attributes:
        tables: The tables that the file creates without IF NOT EXISTS.
        settings: The PRAGMAs that the file sets.
        skipped: Byte ranges that must not be sent. They cover statements that change no data, such
            as `PRAGMA journal_mode = OFF`, and statements that create or fill the driver's internal
            tables, since the target database has its own.
        digest: The statements that the nodes run, with runs of plain INSERTs merged.
        children: The tables that have foreign keys. Set only for a dump that needs foreign keys
            disabled but does not disable them. The dump's BEGIN and COMMIT are then skipped too.
    """

    has_transactions: bool = False
    is_one_transaction: bool = False
    tables: set[str] = field(default_factory=set)
    settings: set[str] = field(default_factory=set)
    skipped: list[range] = field(default_factory=list)
    digest: ScriptDigest = field(default_factory=ScriptDigest)
    children: list[str] = field(default_factory=list)

    def cleanup(self) -> list[str]:
        """Return the PRAGMAs that undo the file's settings, except for foreign_keys."""
        pragmas = []
        for name in sorted(self.settings - {"foreign_keys"}):
            # RESET also reloads the schema, in case the file added virtual tables.
            value = "RESET" if name == "writable_schema" else "OFF"
            pragmas.append(f"PRAGMA {name}={value}")
        return pragmas


def with_semicolon(sql: str) -> str:
    """Append a semicolon to DDL from `sqlite_schema`, closing any trailing comment first."""
    return next(sql + end for end in (";", "\n;", "*/;") if _is_complete(sql + end))


def with_if_not_exists(sql: str) -> str:
    """Add IF NOT EXISTS to table DDL from `sqlite_schema`, where the prefix is normalized.

    >>> with_if_not_exists("CREATE TABLE t (a)")
    'CREATE TABLE IF NOT EXISTS t (a)'
    """
    return "CREATE TABLE IF NOT EXISTS" + sql.removeprefix("CREATE TABLE")


def _is_complete(sql: str) -> bool:
    import apsw

    return apsw.complete(sql)


def check_script(file: BinaryIO, name: str) -> ScriptFile:
    """Validate and analyze an SQL file. `file` must be a non-empty file on disk.

    Raises:
        ProgrammingError: The file is incomplete or is not UTF-8 text.
        NotSupportedError: The file would permanently change the server's connection state.
    """
    with _mapped(file) as text:
        if text.find(b"\0") >= 0:
            raise ProgrammingError(
                f"{name} is neither a SQLite file nor SQL: it contains a NUL byte"
            )
        _check_encoding(text, name)
        return _check_statements(text, name)


def outline(file: BinaryIO, name: str) -> tuple[list[Statement], list[range]]:
    """Summarize a dump as its statements and the byte ranges of its BEGIN and COMMIT statements.

    PRAGMAs are omitted, and each plain INSERT is reduced to `INSERT ... DEFAULT VALUES`. Both lists
    are empty if the file has a kind of statement that does not occur in dumps.
    """
    statements = []
    places = []
    end = 0
    with _mapped(file) as text:
        while end < len(text):
            start = end
            verb, end = _statement(text, start, name)
            if verb in ("BEGIN", "COMMIT", "END"):
                places.append(range(start, end))
                continue

            head = _INSERT.match(text, start, end)
            if head and not _UPSERT.search(text, start, end):
                statements.append(parse(f"{head[0].decode()} DEFAULT VALUES"))
            elif verb in _DUMP_VERBS:
                statements.append(parse_once(text[start:end].decode()))
            elif verb not in ("", "PRAGMA"):
                return [], []

    return statements, places


def _mapped(file: BinaryIO) -> mmap.mmap:
    """Memory-map a file, preserving the file offset.

    On Windows, mapping moves the offset, which would break buffered reads.
    """
    position = os.lseek(file.fileno(), 0, os.SEEK_CUR)
    text = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    os.lseek(file.fileno(), position, os.SEEK_SET)
    return text


def _check_encoding(text: mmap.mmap, name: str) -> None:
    decoder = codecs.getincrementaldecoder("utf-8")()
    try:
        for start in range(0, len(text), _MIB):
            decoder.decode(text[start : start + _MIB])
        decoder.decode(b"", final=True)
    except UnicodeDecodeError as error:
        raise ProgrammingError(
            f"{name} is neither a SQLite file nor SQL in UTF-8: {error.reason}"
        ) from None


def _check_statements(text: mmap.mmap, name: str) -> ScriptFile:
    script = ScriptFile()
    opened: list[str | None] = []
    transactions = 0
    has_statement_outside = False

    position = 0
    while position < len(text):
        start = position
        verb, position = _statement(text, start, name)

        if verb == "EXPLAIN":  # some PRAGMAs take effect even under EXPLAIN
            script.skipped.append(range(start, position))
        elif verb in ("ATTACH", "CREATE", "PRAGMA"):
            _record(script, text[start:position].decode(), range(start, position))

        system_table = _ABOUT_OWN_TABLE.match(text, start, position)
        if system_table is not None and system_table[1].decode() in script.tables:
            skip_from = start
            if script.skipped and script.skipped[-1].stop == start:
                skip_from = script.skipped.pop().start  # merge adjacent ranges
            script.skipped.append(range(skip_from, position))
        elif verb not in ("", "EXPLAIN"):
            script.digest.add(text[start:position])

        if verb in ("BEGIN", "COMMIT", "END", "RELEASE", "ROLLBACK", "SAVEPOINT"):
            if not opened:
                transactions += 1
            opened = _open_after(opened, text[start:position].decode())
        elif not opened and verb not in ("", "PRAGMA"):
            has_statement_outside = True

    if opened:
        raise ProgrammingError(
            f"{name} begins a transaction but does not end it; the file may be truncated. Nothing "
            "was sent, because the transaction would stay open on every node."
        )

    script.has_transactions = transactions > 0
    script.is_one_transaction = transactions == 1 and not has_statement_outside
    return script


def _open_after(opened: list[str | None], sql: str) -> list[str | None]:
    """Return the stack of open transactions and savepoints after `sql` has run.

    `opened` is the stack before `sql`, newest first. Each item is a savepoint name, or None for a
    transaction started with BEGIN.
    """
    match parse(sql).tree:
        case tree.Begin() | tree.Unknown():  # a truncated statement cannot end the transaction
            return [None, *opened]
        case tree.Savepoint(name):
            return [name.folded, *opened]
        case tree.Commit() | tree.Rollback(savepoint=None):
            return []
        case tree.Rollback(tree.Name() as name) if name.folded in opened:
            return opened[opened.index(name.folded) :]
        case tree.Release(name) if name.folded in opened:
            return opened[opened.index(name.folded) + 1 :]
    return opened


def _record(script: ScriptFile, sql: str, place: range) -> None:
    statement = parse(sql)
    if statement.verb != "PRAGMA":
        refuse(statement)
        match statement.tree:
            case tree.CreateTable() | tree.CreateTableAs() as table if not table.if_not_exists:
                script.tables.add(table.name.folded)
        return

    name = pragma_name(statement)
    kind = pragma_kind(statement)
    if kind is PragmaKind.TUNING or name == "encoding":
        script.skipped.append(place)
    elif name in _RESTORABLE and kind is not PragmaKind.READ:
        script.settings.add(name)
    else:
        refuse(statement)


def _statement(text: mmap.mmap, start: int, name: str) -> tuple[str, int]:
    """Scan the statement at offset `start`, and return (first word in uppercase, end offset)."""
    end = _part_end(text, start, name)
    lead = _LEAD.match(text, start, end)
    if lead is None or lead[1] is None:
        return "", end

    # A trigger's body contains semicolons.
    if _TRIGGER.match(lead[1]):
        while end < len(text) and not _is_complete(text[start:end].decode()):
            end = _part_end(text, end, name)

    first_words = lead[1].decode().upper().split()
    return first_words[0], end


def _part_end(text: mmap.mmap, start: int, name: str) -> int:
    """Return the offset just past the next semicolon, or the end of the file."""
    end = start
    while end < len(text):
        parts = _PARTS.match(text, end)
        assert parts is not None
        if parts.end() == end:
            opening = text[end : end + 20].decode(errors="replace")
            raise ProgrammingError(
                f"{name} is incomplete: unterminated string or quoted name at byte {end} "
                f"({opening!r}). Nothing was sent."
            )

        end = parts.end()
        if parts.group(1) is not None:
            break
    return end
