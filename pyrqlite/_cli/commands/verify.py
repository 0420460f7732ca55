"""The command `verify`."""

from __future__ import annotations

import argparse

from pyrqlite._cli.arguments import Commands, add_url_command, password_of


def add_commands(commands: Commands) -> None:
    """Add the commands of this module."""
    compare = add_url_command(
        commands, "verify", _verify, "compare what the nodes of a cluster hold"
    )
    compare.description = (
        "Compare all nodes of a cluster with its leader, table by table. The exit code is 0 if all hold the same, "
        "1 if not or if something could not be compared."
    )
    compare.add_argument("--table", action="append", default=[], help="compare this table only")
    compare.add_argument("--json", action="store_true", help="print the report as JSON")
    compare.add_argument(
        "--rows",
        type=int,
        default=20,
        help="how many differing rows of a table to show (default: 20)",
    )
    compare.add_argument(
        "--wait",
        type=float,
        default=30.0,
        help="how many seconds to wait for a node that is late (default: 30)",
    )
    compare.add_argument(
        "--watch",
        type=float,
        default=1.0,
        help="for how many seconds to look for untracked tables that other programs write (default: 1)",
    )


def _verify(options: argparse.Namespace) -> int:
    """Compare and print; return 0 if all nodes hold the same, else 1."""
    from pyrqlite.admin._verify import verify

    report = verify(
        options.url,
        password=password_of(options.url),
        tables=options.table,
        most_rows=options.rows,
        wait=options.wait,
        watch=options.watch,
    )
    print(report.as_json() if options.json else report)
    return 0 if report.equal else 1
