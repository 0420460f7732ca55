"""Give the prompt a history of whole statements, and completion.

Python's `readline` module is either GNU readline or libedit. Their history files differ, and GNU's
cannot hold a line break, so this module reads and writes the file itself.
"""

import os
import readline
import select
import shlex
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import apsw

from pyrqlite._cli.shell.dot_commands import COMMANDS, OBJECTS, split_words
from pyrqlite._cli.terminal_text import report
from pyrqlite._sql.identifiers import quote_name
from pyrqlite.connection import Connection
from pyrqlite.errors import Error, ProgrammingError

_HISTORY = "~/.pyrqlite_history"
_HISTORY_ENTRIES = 1000
_LINE_BREAK = "\x01"  # as in the history of psql
_VERBS = """
    ALTER ANALYZE BEGIN COMMIT CREATE DELETE DROP EXPLAIN INSERT PRAGMA REINDEX RELEASE REPLACE
    ROLLBACK SAVEPOINT SELECT UPDATE VACUUM WITH
"""
_BEFORE_TABLE = ("FROM", "JOIN", "INTO", "UPDATE", "TABLE")
_TAKE_FILE = (".import", ".read", ".once", ".output", r"\i", r"\o")
_TAKE_VALUE = ("--skip", "-skip", "--encoding")
_TABLES = f"SELECT name {OBJECTS} AND type IN ('table', 'view')"
# A view whose table is missing would fail the whole query.
_COLUMNS = f"""
    SELECT DISTINCT info.name
    FROM (SELECT name {OBJECTS} AND type = 'table') AS tables, pragma_table_xinfo(tables.name) AS info
"""


@contextmanager
def line_editing(connection: Connection) -> Iterator[Callable[[str], None]]:
    """Set up `input`, and yield the function that adds an entry to the history."""
    readline.set_auto_history(False)
    readline.set_completer(_Completer(connection))
    readline.set_completer_delims(" \t\n(),;.=<>+-*/|")  # readline would close a quote in this list
    is_libedit = readline.backend == "editline"
    readline.parse_and_bind("bind ^I rl_complete" if is_libedit else "tab: complete")

    path = Path(os.path.expanduser(_HISTORY))
    try:
        for entry in _entries_in(path):
            readline.add_history(entry.replace(_LINE_BREAK, "\n"))
    except OSError as error:
        report(f"warning: cannot read the history in {path}: {error.strerror}")

    added: list[str] = []

    def remember(text: str) -> None:
        entry = text.replace("\n", _LINE_BREAK)
        if text.strip() and [entry] != added[-1:]:
            readline.add_history(text)
            added.append(entry)

    try:
        yield remember
    finally:
        try:
            # Another session may have added entries meanwhile.
            entries = (_entries_in(path) + added)[-_HISTORY_ENTRIES:]
            path.write_bytes(os.fsencode("".join(f"{entry}\n" for entry in entries)))
        except OSError as error:
            report(f"warning: cannot save the history in {path}: {error.strerror}")


def _entries_in(path: Path) -> list[str]:
    path.touch(0o600)  # statements can hold secrets
    return [os.fsdecode(line) for line in path.read_bytes().splitlines()]


class _Completer:
    """Returns the completions of a word one by one, and then None."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._matches: list[str] = []

    def __call__(self, word: str, number: int) -> str | None:
        if number == 0:
            self._matches = self._complete(
                word, readline.get_line_buffer()[: readline.get_begidx()]
            )
        return self._matches[number] if number < len(self._matches) else None

    def _complete(self, word: str, before: str) -> list[str]:
        # A tab that indents a line, or that more input follows at once, is part of pasted SQL.
        if not (before + word).strip() or select.select([sys.stdin], [], [], 0)[0]:
            return [f"{word}\t"]
        if before == ".":
            return [name[1:] for name in COMMANDS if name[1:].startswith(word)]
        if (files := _file_names(word, before + word)) is not None:
            return files

        previous = "".join(before.split()[-1:]).upper()
        wants_table = before.startswith(".") or previous in _BEFORE_TABLE
        query = _TABLES if wants_table else f"{_TABLES} UNION {_COLUMNS}"
        try:
            names = [name for (name,) in self._connection.execute(query, ("%",))]
        except Error:  # a message would break the input line, and the next statement reports it
            names = []

        names = [name for name in names if name.isprintable()]
        plain = [
            name for name in names if name.isidentifier() and name.upper() not in apsw.keywords
        ]
        if not before.strip():
            plain += (_VERBS.lower() if word.islower() else _VERBS).split()

        # Readline replaces the word with the start that all matches share, so that must not shrink.
        matches = [word + name[len(word) :] for name in plain if _starts_with(name, word)]
        word = word.removeprefix('"')
        return matches or [quote_name(name) for name in names if _starts_with(name, word)]


def _file_names(word: str, line: str) -> list[str] | None:
    """Return the completions of `word`, or None if `line` does not end in a file's name."""
    if not line.lstrip().startswith(_TAKE_FILE):
        return None

    # The null character stands for the cursor, so that an empty argument is a word too.
    for quote in ("", '"', "'"):
        with suppress(ProgrammingError):
            name, *arguments = split_words(f"{line}\0{quote}")
            break
    else:
        return None
    options = [argument for argument in arguments if argument.startswith("-")]
    values = [option for option in options if option in _TAKE_VALUE]
    if name not in _TAKE_FILE or len(arguments) - len(options) - len(values) != 1:
        return None

    folder, start = os.path.split(arguments[-1].removesuffix("\0"))
    matches = []
    with suppress(OSError), os.scandir(os.path.expanduser(folder) or ".") as entries:
        for entry in entries:
            is_shown = entry.name.isprintable() and (start or not entry.name.startswith("."))
            if not (is_shown and entry.name.startswith(start)):
                continue

            # Readline replaces only `word`, so quotes can enclose only the rest of the name.
            rest = entry.name.removeprefix(start)
            if not quote and any(character in rest for character in " '\""):
                rest = shlex.quote(rest)
            matches.append(word + rest + ("/" if entry.is_dir() else quote))
    return sorted(matches)


def _starts_with(name: str, word: str) -> bool:
    return name[: len(word)].lower() == word.lower()
