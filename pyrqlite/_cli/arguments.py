"""What the commands have in common: the URL, its password, and confirmations."""

from __future__ import annotations

import argparse
import contextlib
import getpass
import os
import sys
import warnings
from collections.abc import Callable
from typing import Any, TypeAlias

import pyrqlite
from pyrqlite.options import Options, resolve

Commands: TypeAlias = "argparse._SubParsersAction[Any]"


def add_url_command(
    commands: Commands, name: str, run: Callable[[argparse.Namespace], int | None], help: str
) -> argparse.ArgumentParser:
    """Add a command whose first argument is a URL. `run` returns the exit code; None means 0."""
    parser: argparse.ArgumentParser = commands.add_parser(
        name, help=help, description=f"{help[0].upper()}{help[1:]}."
    )
    parser.add_argument(
        "url",
        help="one or more nodes, with all options of connect(): https://user@host1:4001,host2:4001?ca_cert=... "
        "The password comes from the variable RQLITE_PASSWORD, or you are asked for it",
    )
    parser.set_defaults(parser=parser, run=run)
    return parser


def connect(url: str) -> contextlib.closing[pyrqlite.Connection]:
    """Return a connection in autocommit mode, for a `with` block that closes it."""
    return contextlib.closing(pyrqlite.connect(url, password=password_of(url), autocommit=True))


def password_of(url: str) -> str | Callable[[], str] | None:
    """Return the password of the URL's user: from the URL, the environment or the terminal."""
    given = resolve(Options(url))
    if given.user is None or given.password is not None:
        return given.password
    if "RQLITE_PASSWORD" in os.environ:
        return os.environ["RQLITE_PASSWORD"]
    # Without a terminal getpass would read the standard input, which may hold the file to load.
    with (
        warnings.catch_warnings(action="error"),
        contextlib.suppress(getpass.GetPassWarning, EOFError),
    ):
        return getpass.getpass()
    raise pyrqlite.InterfaceError("the user needs a password: set the variable RQLITE_PASSWORD")


def confirm(options: argparse.Namespace, consequence: str) -> bool:
    """Return whether the user accepts this, by --yes or at the terminal. Without either, exit with 2."""
    if options.yes:
        return True
    if not sys.stdin.isatty():
        options.parser.exit(2, f"{consequence} If you want that, add --yes. Nothing was changed.\n")
    print(f"{consequence} Continue? [y/N] ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")
