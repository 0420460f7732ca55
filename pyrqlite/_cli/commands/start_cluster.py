"""The `pyrqlite cluster` command."""

import argparse
import atexit
import contextlib
import signal
import sys
import threading

from pyrqlite._cli.arguments import Commands


def add_commands(commands: Commands) -> None:
    cluster = commands.add_parser(
        "cluster",
        help="start a local cluster for development",
        description="Run a local cluster of rqlited processes until you quit. You can kill and restart "
        "nodes interactively.",
    )

    cluster.add_argument("--nodes", type=int, default=3, help="number of nodes (default: 3)")
    cluster.add_argument(
        "--port", type=int, default=4001, help="port of the first node (default: 4001)"
    )
    cluster.add_argument(
        "--dir", help="keep the data in this directory (default: delete the data on exit)"
    )
    cluster.add_argument("--fk", action="store_true", help="enforce foreign keys by default")
    cluster.add_argument(
        "--extensions-path", metavar="PATHS", help="SQLite extensions to load, as for rqlited"
    )
    cluster.set_defaults(run=_cluster, handles_signals=True)


def _cluster(options: argparse.Namespace) -> None:
    """Start a cluster, then kill or restart nodes as the user enters their numbers."""
    from pyrqlite.local_cluster import LocalCluster

    def end(number: int, frame: object) -> None:
        signal.signal(number, signal.SIG_IGN)  # the shell may repeat the signal
        sys.exit(0)

    signal.signal(signal.SIGTERM, end)
    if sys.platform != "win32":
        signal.signal(signal.SIGQUIT, end)
        if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # not under nohup
            signal.signal(signal.SIGHUP, end)

    flags = []
    if options.fk:
        flags.append("-fk")
    if options.extensions_path:
        flags += ["-extensions-path", options.extensions_path]
    cluster = LocalCluster(options.nodes, options.dir, options.port, flags)

    # Also stop the cluster at exit. When the terminal closes, reading from it fails and the `with`
    # block starts to clean up, but SIGHUP may then interrupt that cleanup.
    atexit.register(cluster.stop)
    with contextlib.suppress(KeyboardInterrupt), cluster:
        print(f"Connect to {cluster.url}", flush=True)
        if not options.dir:
            print("The data is temporary and will be deleted on exit. To keep it, use --dir.")

        while True:
            leader = cluster.leader
            for node in cluster.nodes:
                if not node.is_running:
                    state = "killed"
                elif node == leader:
                    state = "leader"
                else:
                    state = ""
                print(f"  {node.number}  {node.url}  {state}")
            print(
                "Type a number and Enter to kill or start that node. Enter alone shows the "
                "leader; q quits.",
                flush=True,
            )

            typed = sys.stdin.readline()
            if not typed:  # EOF on stdin: run until a signal arrives
                threading.Event().wait()
            if typed.strip().lower() == "q":
                return

            for node in cluster.nodes:
                if typed.strip() == str(node.number):
                    if node.is_running:
                        node.kill()
                    else:
                        node.start()
