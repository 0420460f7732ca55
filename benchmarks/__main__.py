"""Compare the driver's performance with other clients and databases. See benchmarks/README.md."""

import argparse
import sys

from benchmarks import change_log, everyday, imports, peers, restore, scale, sql_dump
from benchmarks.cold import compare as cold
from benchmarks.jobs import compare as jobs
from benchmarks.latency import compare as latency
from benchmarks.maintenance import compare as maintenance
from benchmarks.operations import compare as operations
from benchmarks.postgres import compare
from benchmarks.regions import compare as regions
from benchmarks.replica import compare as replica

BENCHMARKS = {
    "peers": peers,
    "scale": scale,
    "everyday": everyday,
    "postgres": compare,
    "operations": operations,
    "imports": imports,
    "sql_dump": sql_dump,
    "jobs": jobs,
    "latency": latency,
    "cold": cold,
    "regions": regions,
    "replica": replica,
    "change_log": change_log,
    "maintenance": maintenance,
    "restore": restore,
}


def main() -> None:
    """Run the requested benchmark, or `scale`, `everyday` and `peers` by default."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    commands = parser.add_subparsers(required=True)
    for name, module in BENCHMARKS.items():
        command = commands.add_parser(name, help=module.__doc__, description=module.__doc__)
        module.add_arguments(command)
        command.set_defaults(run=module.run)
    for arguments in [sys.argv[1:]] if sys.argv[1:] else [["scale"], ["everyday"], ["peers"]]:
        options = parser.parse_args(arguments)
        options.run(options)


if __name__ == "__main__":
    main()
