"""The `pyrqlite check` command."""

import argparse

from pyrqlite._cli.arguments import Commands, add_url_command, password_of
from pyrqlite._cli.terminal_text import printable


def add_commands(commands: Commands) -> None:
    parser = add_url_command(
        commands, "check", _check, "diagnose cluster problems and suggest fixes"
    )
    parser.epilog = (
        "Your tables are not modified. The exit code is 1 if an error is found; advice does not "
        "affect it."
    )

    parser.add_argument(
        "--no-probes",
        action="store_true",
        help="skip the compatibility checks and the check of full-text indexes, so that at most "
        "two Raft entries are written and no backup is downloaded",
    )
    parser.add_argument(
        "--read-only",
        action="store_true",
        help="write nothing: skip the compatibility checks and the check for lost writes",
    )
    parser.add_argument(
        "--wait",
        type=float,
        default=5.0,
        help="seconds to wait for a node to respond or catch up (default: 5)",
    )


def _check(options: argparse.Namespace) -> int:
    from pyrqlite.admin._diagnosis import check

    diagnosis = check(
        options.url,
        password=password_of(options.url),
        probes=not options.no_probes,
        read_only=options.read_only,
        wait=options.wait,
    )
    print(printable(str(diagnosis)))
    return 1 if diagnosis.errors else 0
