"""The `pyrqlite verify` command."""

import argparse
import sys

from pyrqlite._cli.arguments import Commands, add_url_command, password_of
from pyrqlite._cli.progress import step
from pyrqlite.options import Options


def add_commands(commands: Commands) -> None:
    compare = add_url_command(
        commands, "verify", _verify, "check that all nodes hold the same data"
    )
    compare.description = (
        "Compare every node with the leader, table by table. The exit code is 0 if all nodes "
        "match, and 1 if they differ or the comparison is incomplete."
    )

    compare.add_argument(
        "--table", action="append", default=[], help="compare only this table (repeatable)"
    )
    compare.add_argument("--json", action="store_true", help="print the report as JSON")
    compare.add_argument(
        "--rows",
        type=int,
        default=20,
        help="maximum number of differing rows to show per table (default: 20)",
    )
    compare.add_argument(
        "--wait",
        type=float,
        default=30.0,
        help="seconds to wait for a node to join or catch up (default: 30)",
    )
    compare.add_argument(
        "--watch",
        type=float,
        default=1.0,
        help="seconds to watch for writes to untracked tables by other programs (default: 1)",
    )


def _verify(options: argparse.Namespace) -> int:
    from pyrqlite.admin._verify.comparison import verify_in_steps
    from pyrqlite.admin._verify.steps import silent_step

    password = password_of(options.url)
    connection_options = Options(options.url, password=password, autocommit=True).resolved()
    report = verify_in_steps(
        connection_options,
        tables=options.table,
        max_rows=options.rows,
        wait=options.wait,
        watch=options.watch,
        # A scheduled job gets only the report, even if it merges the two output streams.
        step=step if sys.stderr.isatty() else silent_step,
    )

    print(report.as_json() if options.json else report)
    return 0 if report.equal else 1
