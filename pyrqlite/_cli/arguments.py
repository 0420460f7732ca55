"""Argument handling shared by the subcommands: URLs, passwords and confirmation prompts."""

import argparse
import contextlib
import getpass
import os
import re
import shlex
import sys
import warnings
from collections.abc import Callable, Sequence
from typing import Any
from urllib.parse import quote

import pyrqlite
from pyrqlite._options.spellings import plain_target
from pyrqlite.options import make_options

type Commands = "argparse._SubParsersAction[Any]"

# A bare address cannot include credentials: guessing the scheme could send them unencrypted.
_HOST_AND_PORT = r"(?:[\w.-]+|\[[\da-fA-F:.]+\]):\d+"
_BARE_ADDRESS = re.compile(rf"(?!file:){_HOST_AND_PORT}(?:,{_HOST_AND_PORT})*/?(?:\?[^@]*)?")


def add_url_command(
    commands: Commands,
    name: str,
    run: Callable[[argparse.Namespace], int | None],
    help: str,
    *,
    is_destructive: bool = False,
) -> argparse.ArgumentParser:
    """Add a subcommand whose first argument is a URL.

    `run` returns the exit code; None means 0. A destructive command ignores RQLITE_URL, because a
    forgotten variable could point it at the wrong cluster.
    """
    if is_destructive:
        default = "Required, because this command ignores RQLITE_URL"
    else:
        default = "Default: RQLITE_URL"

    parser: argparse.ArgumentParser = commands.add_parser(
        name, help=help, description=f"{help[0].upper()}{help[1:]}."
    )
    parser.add_argument(
        "url",
        nargs="?",
        help="an address such as localhost:4001, an application's rqlite:// URL, or a URL with "
        "connect() options, such as "
        f"https://user@host1:4001,host2:4001?ca_cert=ca.pem. {default}. The password is read "
        "from RQLITE_PASSWORD or prompted for",
    )
    parser.set_defaults(parser=parser, run=run, takes_url=True, is_destructive=is_destructive)
    return parser


def parse_url_command(parser: argparse.ArgumentParser, words: Sequence[str]) -> argparse.Namespace:
    """Parse the arguments of a command from `add_url_command`, and fill in its URL."""
    # Plain parse_args would mistake the URL for the file in `backup URL --yes FILE`.
    options = parser.parse_intermixed_args(words)

    # Every address contains a colon. If the first word has none, the URL was omitted and the word
    # is the next argument, as in `status store.raft`. SQL can have a colon after a space.
    if not re.match(r"\s*[^\s'\"]*:", options.url or ""):
        if hasattr(options, "sql") and options.url:
            _refuse_file_name(parser, options.url)
        options = parser.parse_intermixed_args([_default_url(options), *words])

    # With an application's URL, a command must not download a replica or install its triggers.
    url = with_scheme(options.url)
    options.url = re.sub(r"(?<=[?&])replica=[^&@]*(&|$)", "", url)
    return options


def _refuse_file_name(parser: argparse.ArgumentParser, word: str) -> None:
    """Exit if the shell's first argument is a file, as it would be for the `sqlite3` shell."""
    if word.endswith(".sql") and os.path.isfile(word):
        parser.exit(2, f"To run {word}, write: {parser.prog} URL --file {shlex.quote(word)}\n")
    if os.path.isfile(word) or re.fullmatch(r"\S+\.(db|sqlite3?)", word):
        url = shlex.quote(f"file:{quote(word)}")
        parser.exit(2, f"{word} is not a URL. For a local file, write: {parser.prog} {url}\n")


def _default_url(options: argparse.Namespace) -> str:
    parser: argparse.ArgumentParser = options.parser
    file = getattr(options, "file", "")
    if re.match(r"(?i)https?://|file:|:memory:", with_scheme(file)):
        parser.error("a file name is required after the URL")
    if options.is_destructive:
        parser.error(
            "this command is destructive, so it does not use RQLITE_URL: "
            "give the URL, followed by the other arguments"
        )

    url = os.environ.get("RQLITE_URL") or getattr(options, "node", None)
    if not url:
        parser.error("give a URL, such as localhost:4001, or set the variable RQLITE_URL")
    return url


def with_scheme(address: str, scheme: str = "http") -> str:
    """Turn `host:4001` or an `rqlite://` URL into a target for `connect`. Keep other strings."""
    address = plain_target(address)
    if _BARE_ADDRESS.fullmatch(address):
        return f"{scheme}://{address}"
    return address


def connect(url: str) -> contextlib.closing[pyrqlite.Connection]:
    """Connect in autocommit mode, and return a context manager that closes the connection."""
    return contextlib.closing(pyrqlite.connect(url, password=password_of(url), autocommit=True))


def password_of(url: str) -> str | Callable[[], str] | None:
    """Return the password from the URL, RQLITE_PASSWORD or a prompt, in that order."""
    options = make_options(url)
    if options.user is None or options.password is not None:
        return options.password
    if "RQLITE_PASSWORD" in os.environ:
        return os.environ["RQLITE_PASSWORD"]

    # Without a terminal getpass would read the standard input, which may hold the file to load.
    with (
        warnings.catch_warnings(action="error"),
        contextlib.suppress(getpass.GetPassWarning, EOFError),
    ):
        return getpass.getpass()
    raise pyrqlite.InterfaceError(
        "a password is required: set the environment variable RQLITE_PASSWORD"
    )


def confirm(options: argparse.Namespace, consequence: str) -> bool:
    """Ask for confirmation unless --yes was passed. Exit with status 2 if we cannot prompt."""
    if options.yes:
        return True
    if not sys.stdin.isatty():
        options.parser.exit(2, f"{consequence} To confirm, add --yes. Nothing was changed.\n")

    print(f"{consequence} Continue? [y/N] ", end="", file=sys.stderr, flush=True)
    answer = sys.stdin.readline().strip().lower()
    return answer in ("y", "yes")
