"""The `pyrqlite changes` command."""

import argparse
import base64
import json
import math
from collections.abc import Iterable

import pyrqlite
from pyrqlite._cli.arguments import Commands, add_url_command, connect


def add_commands(commands: Commands) -> None:
    changes = add_url_command(commands, "changes", _changes, "print changed rows as JSON Lines")
    changes.epilog = (
        "This command installs triggers on the given tables to log the key of each changed row. "
        "The triggers remain after it exits; `pyrqlite track --stop URL` removes them."
    )

    changes.add_argument(
        "table", nargs="*", help="the tables to follow (default: all tracked tables)"
    )
    changes.add_argument(
        "--after",
        metavar="POSITION",
        help="resume after the line with this position; `now` skips the existing rows",
    )
    changes.add_argument("-f", "--follow", action="store_true", help="wait for more changes")
    changes.add_argument(
        "--heartbeat",
        type=float,
        metavar="SECONDS",
        help="print the current position after SECONDS without a change, and when the feed ends",
    )


def _changes(options: argparse.Namespace) -> None:
    with connect(options.url) as connection:
        tables = options.table or None
        feed = connection.changes(after=options.after, tables=tables, follow=options.follow)

        while True:
            while change := feed.poll(options.heartbeat):
                print(_json_line(change), flush=options.follow)

            if options.heartbeat is not None or options.after == "now":
                print(json.dumps({"position": feed.position}), flush=True)
            if feed.closed:
                return


def _json_line(change: pyrqlite.Change) -> str:
    row = "null"
    if change.row is not None:
        row = json_object((name, json_value(value)) for name, value in change.row.items())

    fields = {
        "table": json_value(change.table),
        "key": f"[{', '.join(map(json_value, change.key))}]",
        "row": row,
        "is_reset": json_value(change.is_reset),
        "position": json_value(change.position),
    }
    return json_object(fields.items())


def json_object(fields: Iterable[tuple[str, str]]) -> str:
    """Return an object with these names, and values that are already JSON."""
    members = [f"{json.dumps(name)}: {text}" for name, text in fields]
    return "{" + ", ".join(members) + "}"


def json_value(value: object) -> str:
    """Encode a value as JSON, representing blobs as base64 and infinity as 9e999."""
    if isinstance(value, bytes):
        return json.dumps({"base64": base64.b64encode(value).decode()})
    if isinstance(value, float) and math.isinf(value):
        return "9e999" if value > 0 else "-9e999"
    return json.dumps(value)
