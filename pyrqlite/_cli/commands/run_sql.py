"""The `pyrqlite shell` command."""

import argparse

from pyrqlite._cli.arguments import Commands, add_url_command, password_of
from pyrqlite.options import make_options


def add_commands(commands: Commands) -> None:
    parser = add_url_command(
        commands, "shell", _shell, "run SQL from arguments, a file, a pipe or a prompt"
    )
    # The prompt must not mistake SIGTERM for Ctrl-C, and continue.
    parser.set_defaults(handles_signals=True)
    add_shell_arguments(parser)


def add_shell_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments that `pyrqlite shell` and Django's `dbshell` share."""
    parser.add_argument("sql", nargs="*", help="statements or dot commands to run")
    parser.add_argument(
        "-c",
        "--command",
        action="append",
        default=[],
        metavar="SQL",
        help="the same, as in psql; can be repeated",
    )
    parser.add_argument(
        "-f", "--file", dest="script", metavar="FILE", help="run a file, or - for standard input"
    )
    parser.add_argument(
        "-1",
        "--single-transaction",
        action="store_true",
        help="apply all of the statements or none",
    )
    parser.add_argument(
        "--readonly", "--read-only", action="store_true", help="write nothing to the database"
    )
    parser.add_argument(
        "--mode",
        choices=("table", "csv", "json", "list", "tabs", "line", "markdown"),
        default="table",
        help="the format of results",
    )
    for mode in ("csv", "json"):
        parser.add_argument(
            f"--{mode}", dest="mode", action="store_const", const=mode, help=f"--mode {mode}"
        )


def _shell(options: argparse.Namespace) -> None:
    from pyrqlite._cli.shell.shell_session import run_shell

    run_shell(make_options(options.url, password=password_of(options.url)), options)
