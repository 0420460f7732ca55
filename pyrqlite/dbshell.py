"""Starts `pyrqlite shell` for the Django backend. Like `hooks`, it is not meant for applications."""

import argparse
import sys
from collections.abc import Sequence
from typing import Any

from pyrqlite._cli.commands.run_sql import add_shell_arguments
from pyrqlite._cli.shell.shell_session import run_shell
from pyrqlite._cli.terminal_text import printable
from pyrqlite._runtime.frames import hides_locals
from pyrqlite.errors import Error
from pyrqlite.options import Options


@hides_locals
def run(options: Options[Any], words: Sequence[str]) -> None:
    """Run the shell with the command-line `words`. Raise the error that stops a script."""
    parser = argparse.ArgumentParser(prog="manage.py dbshell --")
    add_shell_arguments(parser)
    # Programs that read the output expect the format of Django's SQLite backend.
    parser.set_defaults(parser=parser, mode="table" if sys.stdout.isatty() else "list")

    try:
        run_shell(options, parser.parse_intermixed_args(words))
    except Error as error:
        error.args = (printable(str(error)),)
        raise
