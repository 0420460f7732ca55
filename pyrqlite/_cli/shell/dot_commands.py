"""The shell's commands that are not SQL. The script reader handles `.quit`."""

import os
import shlex
from collections.abc import Iterable, Iterator, Sequence

from pyrqlite._cli.shell.result_formats import FORMATS, Printer
from pyrqlite._sql.schema import INTERNAL_PREFIX
from pyrqlite._sql.statement_text import with_semicolon
from pyrqlite.admin._sql_files.script_reader import Command, read_commands
from pyrqlite.connection import Connection
from pyrqlite.errors import ProgrammingError

_HELP = f"""\
.tables [PATTERN]    list the tables and views; PATTERN is as for LIKE
.schema [PATTERN]    show the definitions of tables, with their indexes and triggers
.indexes [PATTERN]   list the indexes of tables
.read FILE           run a file
.mode [MODE]         show or set the format of results: {", ".join(FORMATS)}
.help                show this text
.quit                leave the shell, or stop reading a file"""
_OBJECTS = f"""
    FROM sqlite_schema WHERE (tbl_name LIKE ?1 OR name LIKE ?1)
    AND name NOT GLOB 'sqlite_*' AND name NOT GLOB '{INTERNAL_PREFIX}*'
    AND tbl_name NOT GLOB '{INTERNAL_PREFIX}*'
"""
_LISTS = {
    ".tables": f"SELECT name {_OBJECTS} AND type IN ('table', 'view') ORDER BY name",
    ".indexes": f"SELECT name {_OBJECTS} AND type = 'index' ORDER BY name",
    ".schema": f"SELECT sql {_OBJECTS} ORDER BY rowid",
}
_NAMES = (*_LISTS, ".read", ".mode", ".help")


def expand(commands: Iterable[Command], reading: Sequence[str] = ()) -> Iterator[Command]:
    """Check the dot commands, and replace each `.read` with the commands of its file.

    `reading` has the real paths of the files whose `.read` has led here.
    """
    for command in commands:
        if not command.is_dot_command:
            yield command
            continue

        name, argument = _parse(command)
        if name != ".read":
            yield command
            continue

        path = os.path.realpath(os.path.expanduser(argument))
        if path in reading:
            raise ProgrammingError(f"{command.place}: {argument} reads itself")
        try:
            with open(path, "rb") as file:
                included = list(read_commands(file, argument))
        except OSError as error:
            raise ProgrammingError(
                f"{command.place}: cannot read {argument}: {error.strerror}"
            ) from error
        yield from expand(included, [*reading, path])


def _parse(command: Command) -> tuple[str, str]:
    """Return a dot command's name and its argument, which may be empty."""
    words = shlex.shlex(command.text.decode(), posix=True)
    words.whitespace_split = True
    words.commenters = ""
    words.escape = ""  # Windows paths have backslashes
    try:
        name, *arguments = words
    except ValueError as error:
        raise ProgrammingError(f"{command.place}: {error}") from None

    argument = " ".join(arguments)
    if name not in _NAMES:
        problem = f"{name} is not supported. The dot commands are {', '.join(_NAMES)} and .quit"
    elif len(arguments) > 1:
        problem = f"{name} takes one argument: put quotes around a name with spaces"
    elif name == ".read" and not argument:
        problem = ".read needs the name of a file"
    elif name == ".mode" and argument and argument not in FORMATS:
        problem = f"the mode {argument} is not one of {', '.join(FORMATS)}"
    else:
        return name, argument
    raise ProgrammingError(f"{command.place}: {problem}")


def run_dot_command(connection: Connection, printer: Printer, command: Command) -> None:
    """Run a dot command that `expand` has yielded."""
    name, argument = _parse(command)
    if name == ".help":
        printer.print_lines([_HELP])
    elif name == ".mode" and argument:
        printer.mode = argument
    elif name == ".mode":
        printer.print_lines([printer.mode])
    else:
        texts = [text for (text,) in connection.execute(_LISTS[name], (argument or "%",))]
        printer.print_lines(map(with_semicolon, texts) if name == ".schema" else texts)
