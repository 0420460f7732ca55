"""The command `track`."""

from __future__ import annotations

import argparse

from pyrqlite._cli.arguments import Commands, add_url_command, connect


def add_commands(commands: Commands) -> None:
    """Add the commands of this module."""
    track = add_url_command(
        commands,
        "track",
        _track,
        "record what other programs write, so that transactions see it",
    )
    track.add_argument("table", nargs="+", help="the tables that other programs write")
    track.add_argument("--stop", action="store_true", help="no longer record it")


def _track(options: argparse.Namespace) -> None:
    with connect(options.url) as connection:
        for table in options.table:
            (connection.admin.untrack if options.stop else connection.admin.track)(table)
