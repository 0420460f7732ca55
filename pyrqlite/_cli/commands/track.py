"""The `pyrqlite track` command."""

import argparse

from pyrqlite._cli.arguments import Commands, add_url_command, connect


def add_commands(commands: Commands) -> None:
    track = add_url_command(
        commands,
        "track",
        _track,
        "log changes to tables, including writes by other programs",
    )
    track.add_argument(
        "table", nargs="*", help="the tables to track (default: all current and future tables)"
    )
    track.add_argument(
        "--stop",
        action="store_true",
        dest="is_destructive",
        help="stop tracking, and remove the triggers; needs an explicit URL",
    )


def _track(options: argparse.Namespace) -> None:
    with connect(options.url) as connection:
        for table in options.table or [None]:  # None stands for all tables
            if options.is_destructive:  # set by --stop
                connection.admin.untrack(table)
            else:
                connection.admin.track(table)
