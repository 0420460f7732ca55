"""The command line: `python -m pyrqlite`."""

from __future__ import annotations

import argparse
import atexit
import contextlib
import dataclasses
import getpass
import json
import os
import re
import signal
import sys
import threading
import warnings
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NoReturn

import pyrqlite
from pyrqlite._verify import verify
from pyrqlite.options import Options, resolve

if TYPE_CHECKING:
    from pyrqlite._cluster.node_info import NodeInfo
    from pyrqlite.admin import Admin


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command; return 0 for success, 1 for failure. A wrong call exits with 2."""
    options = _parser().parse_args(arguments)
    try:
        return int(options.run(options))
    except (pyrqlite.Error, OSError) as error:
        print(f"{type(error).__name__}: {error}", file=sys.stderr)
        return 1


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        """Exit with the message, but without the URL that it may quote."""
        super().error(re.sub(r"\S*(:\S.*@|:/)\S*", "URL", message))


def _parser() -> argparse.ArgumentParser:
    parser = _Parser(prog="python -m pyrqlite", description="A driver for rqlite.")
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    compare = _command(commands, "verify", None, "compare what the nodes of a cluster hold")
    compare.set_defaults(run=_verify)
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
    cluster = commands.add_parser(
        "cluster",
        help="start a cluster on this machine, to try it out",
        description="Start some rqlited on this machine, until you end the command. You can kill and restart them.",
    )
    cluster.add_argument("--nodes", type=int, default=3, help="how many nodes (default: 3)")
    cluster.add_argument(
        "--port", type=int, default=4001, help="port of the first node (default: 4001)"
    )
    cluster.add_argument(
        "--dir", help="keep the data in this directory (default: remove it at the end)"
    )
    cluster.add_argument("--fk", action="store_true", help="enforce foreign keys")
    cluster.set_defaults(run=_cluster)
    nodes = _command(commands, "nodes", _nodes, "list the nodes of a cluster")
    nodes.add_argument("--json", action="store_true", help="print the list as JSON")
    status = _command(
        commands, "status", _status, "print what a node reports about itself, as JSON"
    )
    status.add_argument("key", nargs="?", help="only this part, such as store.raft")
    backup = _command(commands, "backup", _backup, "copy the database to a file")
    backup.add_argument("file", help="the file to write; - is the standard output")
    backup.add_argument(
        "--format", choices=("binary", "delete", "sql"), default="binary", help="default: binary"
    )
    backup.add_argument("--vacuum", action="store_true", help="leave out free pages (binary)")
    backup.add_argument("--compress", action="store_true", help="compress it with gzip")
    backup.add_argument("--table", action="append", default=[], help="only this table (sql)")
    load = _command(
        commands, "load", _load, "replace the database by a SQLite file, or run a file of SQL"
    )
    load.add_argument("file", help="a SQLite file or SQL; - is the standard input")
    load.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    track = _command(
        commands,
        "track",
        _track,
        "record what other programs write, so that transactions see it",
    )
    track.add_argument("table", nargs="+", help="the tables that other programs write")
    track.add_argument("--stop", action="store_true", help="no longer record it")
    return parser


def _command(commands: Any, name: str, run: Any, help: str) -> argparse.ArgumentParser:
    parser: argparse.ArgumentParser = commands.add_parser(
        name, help=help, description=f"{help[0].upper()}{help[1:]}."
    )
    parser.add_argument(
        "url",
        help="any node, with all options of connect(): https://user@host:4001?ca_cert=... "
        "The password comes from the variable RQLITE_PASSWORD, or you are asked for it",
    )
    parser.set_defaults(parser=parser, run=lambda options: _with_admin(run, options))
    return parser


def _password(url: str) -> str | None:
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


def _verify(options: argparse.Namespace) -> int:
    """Compare and print; return 0 if all nodes hold the same, else 1."""
    report = verify(
        options.url,
        password=_password(options.url),
        tables=options.table,
        most_rows=options.rows,
        wait=options.wait,
        watch=options.watch,
    )
    print(report.as_json() if options.json else report)
    return 0 if report.equal else 1


def _cluster(options: argparse.Namespace) -> int:
    """Start a cluster, and kill or start the nodes that are typed in."""
    from pyrqlite.local_cluster import LocalCluster

    def end(number: int, frame: object) -> None:
        signal.signal(number, signal.SIG_IGN)  # a shell sends it again
        sys.exit(0)

    signal.signal(signal.SIGTERM, end)
    if sys.platform != "win32":
        signal.signal(signal.SIGQUIT, end)
    if sys.platform != "win32" and signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # not nohup
        signal.signal(signal.SIGHUP, end)
    cluster = LocalCluster(options.nodes, options.dir, options.port, ["-fk"] if options.fk else [])
    # If the terminal is closed, reading fails first, and the signal may interrupt the cleanup.
    atexit.register(cluster.stop)
    with contextlib.suppress(KeyboardInterrupt), cluster:
        print(f"Connect to {cluster.url}", flush=True)
        while True:
            leader = cluster.leader
            for node in cluster.nodes:
                role = "leader" if node == leader else ""
                print(f"  {node.number}  {node.url}  {role if node.is_running else 'killed'}")
            print(
                "Type a number and Enter to kill or start that node. Enter shows who leads; q ends.",
                flush=True,
            )
            typed = sys.stdin.readline()
            if not typed:  # nobody can type: run until a signal comes
                threading.Event().wait()
            if typed.strip().lower() == "q":
                return 0
            for node in cluster.nodes:
                if typed.strip() == str(node.number):
                    node.kill() if node.is_running else node.start()
    return 0


def _with_admin(run: Any, options: argparse.Namespace) -> int:
    connection = pyrqlite.connect(options.url, password=_password(options.url))
    with contextlib.closing(connection):
        return int(run(connection.admin, options) or 0)


def _nodes(admin: Admin, options: argparse.Namespace) -> int:
    """Print the nodes; return 1 if one cannot be reached, or none leads."""
    found = admin.nodes()
    if options.json:
        print(json.dumps([dataclasses.asdict(node) for node in found], indent=2))
    else:
        for node in found:
            print(_described(node))
    return 0 if all(n.reachable for n in found) and any(n.leader for n in found) else 1


def _described(node: NodeInfo) -> str:
    role = "leader" if node.leader else "voter" if node.voter else "read-only"
    if not node.reachable:
        return f"{node.id}  {role}  cannot be reached: {node.error or 'no answer'}"
    took = "" if node.time is None else f"  {node.time * 1000:.1f} ms"
    return f"{node.id}  {role}  {node.api_address or node.address}  {node.version or ''}{took}"


def _status(admin: Admin, options: argparse.Namespace) -> None:
    print(json.dumps(admin.status(options.key), indent=2, ensure_ascii=False))


def _backup(admin: Admin, options: argparse.Namespace) -> None:
    size = admin.backup(
        sys.stdout.buffer if options.file == "-" else options.file,
        fmt=options.format,
        vacuum=options.vacuum,
        compress=options.compress,
        tables=options.table,
    )
    print(f"backup: {size:,}", file=sys.stderr)


def _load(admin: Admin, options: argparse.Namespace) -> int:
    if not options.yes:
        if options.file == "-" or not sys.stdin.isatty():
            options.parser.error("there is no terminal to ask for confirmation: use --yes")
        print(
            "A SQLite file replaces the complete database. Continue? [y/N] ",
            end="",
            file=sys.stderr,
            flush=True,
        )
        if sys.stdin.readline().strip().lower() not in ("y", "yes"):
            return 1
    admin.load(sys.stdin.buffer if options.file == "-" else options.file)
    return 0


def _track(admin: Admin, options: argparse.Namespace) -> None:
    for table in options.table:
        (admin.untrack if options.stop else admin.track)(table)


if __name__ == "__main__":
    sys.exit(main())
