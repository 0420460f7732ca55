r"""Split the lines of an SQL file into statements and dot commands, as the `sqlite3` shell does.

>>> lines = [b"-- stars\r\n", b"SELECT 'a;\r\n", b"b'; SELECT 2;\r\n", b".quit\r\n", b"SELECT 3"]
>>> [(command.line, command.text) for command in read_commands(lines, "stars.sql")]
[(2, b"SELECT 'a;\nb'"), (3, b'SELECT 2')]

A CR LF inside a string is ambiguous: a browser may have sent it, or Windows may have added the CR
when it saved the file. It counts as a line end if this statement or an earlier one ends with CR LF.
"""

import codecs
import io
import re
from collections.abc import Iterable, Iterator
from functools import partial
from typing import NamedTuple

from pyrqlite._sql.statement_text import is_complete
from pyrqlite.admin._sql_files.early_refusal import (
    LONG_BYTES,
    MAX_STATEMENT_BYTES,
    SyntaxWatch,
    refuse_other_format,
)
from pyrqlite.errors import ProgrammingError

_QUOTED = rb"""'[^']*+'|"[^"]*+"|`[^`]*+`|\[[^\]]*+\]"""
_COMMENT = rb"--[^\n]*+|/\*.*?\*/"
# Old Windows tools end a file with Ctrl-Z. Joined files have it, or a BOM, in the middle.
_CTRL_Z = b"\x1a"
_GAP = re.compile(rb"(?:[\s;%s]++|%s|%s)*+" % (_CTRL_Z, codecs.BOM_UTF8, _COMMENT), re.DOTALL)
# Stops at a semicolon, or at a string or comment that continues in the next line.
_CODE = re.compile(rb"""(?:[^;'"`\[/-]++|%s|%s|/(?!\*)|-)*+""" % (_QUOTED, _COMMENT), re.DOTALL)
_CLOSERS = {b"'": b"'", b'"': b'"', b"`": b"`", b"[": b"]", b"/": b"*/"}
_UP_TO_BARE_CR = re.compile(rb"""(?:[^'"`\[\r-]++|%s|--[^\r]*+|-)*+\r""" % _QUOTED)
_MAY_HAVE_BODY = re.compile(rb"CREATE|EXPLAIN", re.IGNORECASE)
# A dot command, or what the sqlite3 shell skips: a comment, or SQL Server's or Oracle's separator.
_SHELL_LINE = re.compile(rb"(?is)(?:%s)?\s*+(?:(\..*)|#.*|go\s*|/\s*)" % codecs.BOM_UTF8)
_END = re.compile(rb"%sEND\b" % _GAP.pattern, re.DOTALL | re.IGNORECASE)
_MAX_TRIGGER_BYTES = 1_000_000
_QUIT_COMMANDS = (b".q", b".quit", b".exit", b".exit 0")
# Commands of the sqlite3 shell that only concern its own output, or what the driver does anyway.
_WITHOUT_EFFECT = re.compile(
    rb"\.(?:bail|binary|changes|crlf|crnl|databases|dbinfo|echo|eqp|explain|fullschema|lint|log"
    rb"|progress|prompt|scanstats|show|stats|timeout|trace|version|width"
    rb"|dbconfig\s+(?:defensive|enable_qpsg|no_ckpt_on_close|stmt_scanstatus|trigger_eqp))(?!\S)"
)


class Command(NamedTuple):
    """A statement without its semicolon, or a dot command. `line` is its first line, from 1."""

    source: str
    line: int
    text: bytes  # valid UTF-8

    @property
    def is_dot_command(self) -> bool:
        """Whether this is a command for the shell, such as `.tables`."""
        return self.text.startswith(b".")

    @property
    def place(self) -> str:
        """The file and line, for a message."""
        return f"{self.source}, line {self.line}"


class ScriptReader:
    """Turns lines into commands as they arrive. `has_quit` is true after a `.quit`."""

    def __init__(self, source: str) -> None:
        self.has_quit = False
        self._source = source
        self._count = 0
        self._has_crlf = False  # in the latest line that ends outside a string
        self._had_crlf = False  # between any two statements
        self._text = io.BytesIO()  # of the unfinished statement
        self._semicolon = 0  # the offset of its latest semicolon, if it is a trigger
        self._first_line = 0  # of the unfinished statement; 0 if there is none
        self._closer = b""  # what ends the unfinished string or comment

    @property
    def is_between_statements(self) -> bool:
        """Whether the next line can be a dot command."""
        return not (self._first_line or self._closer)

    def feed(self, line: bytes) -> list[Command]:
        """Return the commands that end in a line. Raise ProgrammingError if it is not text."""
        if not self._count and not line.endswith(b"\n") and _UP_TO_BARE_CR.match(line):
            return self._feed_old_mac_file(line)

        self._count += 1
        if b"\0" in line:
            raise self._not_text(self._count)

        if self.is_between_statements and (shell_line := _SHELL_LINE.fullmatch(line)):
            return self._dot_command(shell_line[1]) if shell_line[1] else []

        statements = self._scan(line)
        if line.endswith(b"\n") and self._closer in (b"", b"*/"):
            self._has_crlf = line.endswith(b"\r\n")
            self._had_crlf |= self._has_crlf and not self._first_line
        return [self._command(first_line, text) for first_line, text in statements]

    def finish(self) -> list[Command]:
        """Return the last statement if it has no semicolon."""
        if not self._first_line:
            return []

        # An unfinished comment would swallow whatever is sent after the statement.
        if self._closer == b"*/":
            self._text.write(b" */")
        text = self._text.getvalue().rstrip().removesuffix(_CTRL_Z)
        self._check_encoding(text, self._first_line)
        return [self._command(self._first_line, text)]

    def _dot_command(self, line: bytes) -> list[Command]:
        text = line.rstrip(b"; \t\r\n" + _CTRL_Z)
        if text == b".separator":  # its semicolon is the argument
            text = line.rstrip()
        self._check_encoding(text, self._count)
        self.has_quit = text in _QUIT_COMMANDS
        return [] if self.has_quit else [Command(self._source, self._count, text)]

    def _feed_old_mac_file(self, text: bytes) -> list[Command]:
        """Read a file whose lines end with CR. Its first comment would otherwise hide the rest."""
        commands = []
        for line in text.split(b"\r"):
            if not self.has_quit:
                commands += self.feed(line + b"\n")
        return commands

    def _check_encoding(self, text: bytes, first_line: int) -> None:
        """Raise ProgrammingError unless a command is UTF-8.

        The comments between statements are never decoded: SQLiteStudio writes the date there in the
        system's code page.
        """
        try:
            if not text.isascii():
                text.decode()
        except UnicodeDecodeError as error:
            raise self._not_text(first_line + text.count(b"\n", 0, error.start)) from None

    def _not_text(self, line: int) -> ProgrammingError:
        return ProgrammingError(
            f"{self._source} is neither a SQLite file nor SQL in UTF-8: line {line} has a null "
            "character or an invalid byte. Only those forms are accepted, and `load` also takes "
            "them gzipped. The usual causes are UTF-16, which Windows PowerShell writes, a Windows "
            "code page, and a damaged or encrypted database"
        )

    def _scan(self, line: bytes) -> list[tuple[int, bytes]]:
        """Return the first line and the text of each statement that ends in a line."""
        statements = []
        start = 0
        position = 0
        while position < len(line):
            if self._closer:
                position = line.find(self._closer, position)
                if position < 0:
                    break
                position += len(self._closer)
                self._closer = b""

            if not self._first_line:
                position = _end_of(_GAP, line, position)
                start = position
                if position < len(line) and not line.startswith(b"/*", position):
                    self._first_line = self._count
            if self._first_line:
                position = _end_of(_CODE, line, position)

            character = line[position : position + 1]
            if character == b";":
                self._append(line, start, position)
                start = position
                if text := self._end_statement():
                    statements.append((self._first_line, text))
                    self._first_line = 0
            elif character:
                self._closer = _CLOSERS[character]
            position += len(self._closer) or 1

        if self._first_line:
            self._append(line, start, len(line))
        return statements

    def _append(self, line: bytes, start: int, stop: int) -> None:
        self._text.write(memoryview(line)[start:stop])

    def _end_statement(self) -> bytes | None:
        """Return the statement that a semicolon ends, or None in the body of a trigger."""
        # Examining the whole body at each semicolon would take quadratic time.
        if not self._semicolon or _END.match(self._text.getbuffer(), self._semicolon):
            text = self._text.getvalue()
            self._check_encoding(text, self._first_line)
            if not _MAY_HAVE_BODY.match(text) or is_complete(f"{text.decode()};"):
                self._text = io.BytesIO()
                self._semicolon = 0
                return text

        self._semicolon = self._text.tell()
        return None

    def _command(self, line: int, text: bytes) -> Command:
        if self._has_crlf or self._had_crlf:
            text = text.replace(b"\r\n", b"\n")
        return Command(self._source, line, text)


class FileReader(ScriptReader):
    """Reads what nobody types: skips commands that have no effect, and refuses other formats."""

    def __init__(self, source: str) -> None:
        super().__init__(source)
        self._watch = SyntaxWatch(source)

    def feed(self, line: bytes) -> list[Command]:
        if not self._count:
            refuse_other_format(self._source, line)
        if self._text.tell() + len(line) > MAX_STATEMENT_BYTES:
            raise self._refusal(
                f"a statement or line of more than {MAX_STATEMENT_BYTES:,} bytes. Unless a quote is "
                "missing, build a SQLite file and load that"
            )
        return super().feed(line)

    def finish(self) -> list[Command]:
        if self._text.tell() > LONG_BYTES and self._closer not in (b"", b"*/"):
            raise self._refusal("a statement with a quote that the file never closes")
        return super().finish()

    def _dot_command(self, line: bytes) -> list[Command]:
        text = line.strip()
        return [] if _WITHOUT_EFFECT.match(text.rstrip(b";")) else super()._dot_command(line)

    def _append(self, line: bytes, start: int, stop: int) -> None:
        size = self._text.tell()
        super()._append(line, start, stop)
        if size <= LONG_BYTES < self._text.tell():
            self._watch.add_long(self._first_line, self._text.getvalue())
        if self._semicolon > _MAX_TRIGGER_BYTES:
            raise self._refusal(f"a trigger with no END within {_MAX_TRIGGER_BYTES:,} bytes")

    def _end_statement(self) -> bytes | None:
        if text := super()._end_statement():
            self._watch.add(self._first_line, text)
        return text

    def _refusal(self, what: str) -> ProgrammingError:
        line = self._first_line or self._count + 1
        return ProgrammingError(f"{self._source}, line {line} begins {what}")


def _end_of(pattern: re.Pattern[bytes], line: bytes, position: int) -> int:
    match = pattern.match(line, position)
    assert match is not None  # the pattern can be empty
    return match.end()


def lines_of(file: io.IOBase) -> Iterator[bytes]:
    """Yield the lines of a binary file, and no more of a line than is needed to refuse it."""
    return iter(partial(file.readline, MAX_STATEMENT_BYTES + 1), b"")


def read_commands(lines: Iterable[bytes], source: str) -> Iterator[Command]:
    """Yield the commands of a whole file, up to its `.quit`. `source` is its name in messages."""
    reader = FileReader(source)
    for line in lines_of(lines) if isinstance(lines, io.IOBase) else lines:
        yield from reader.feed(line)
        if reader.has_quit:
            break
    yield from reader.finish()
