"""The command `check`."""

from __future__ import annotations

import argparse

from pyrqlite._cli.arguments import Commands, add_url_command, password_of


def add_commands(commands: Commands) -> None:
    """Add the commands of this module."""
    parser = add_url_command(
        commands, "check", _check, "say what is wrong with a cluster, and what to do"
    )
    parser.epilog = "It changes none of your tables. The exit code is 1 if there is an error; advice leaves it 0."
    parser.add_argument(
        "--no-trials",
        action="store_true",
        help="only read: do not try the server's behaviours or look for lost writes",
    )
    parser.add_argument(
        "--wait",
        type=float,
        default=5.0,
        help="how many seconds a node gets to answer, and to catch up (default: 5)",
    )


def _check(options: argparse.Namespace) -> int:
    """Check and print; return 1 if there is an error, else 0."""
    from pyrqlite.admin._diagnosis import check

    diagnosis = check(
        options.url,
        password=password_of(options.url),
        trials=not options.no_trials,
        wait=options.wait,
    )
    print(diagnosis)
    return 1 if diagnosis.errors else 0
