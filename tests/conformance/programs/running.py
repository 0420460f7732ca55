"""Run third-party programs as subprocesses, inject faults, and compare their results."""

import os
import re
import shlex
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pyrqlite
from tests import ROOT
from tests.support import background
from tests.support.background import TIMEOUT
from tests.support.node_contents import rows
from tests.support.rqlited import NodeOptions, RqlitedCluster, RqlitedNode, wait_until
from tests.support.servers import ClusterFactory

PAGE = ROOT / "examples" / "programs" / "README.md"
SCENARIOS = Path(__file__).parent / "scenarios"  # scripts and projects for the programs
WORKERS = 8
BATCH = 40  # jobs for each fault


def hosts(cluster: RqlitedCluster) -> str:
    """Return a comma-separated list of all node addresses."""
    return ",".join(cluster.hosts)


class Process(background.Process):
    """A shell command, which finds the programs of this Python's environment."""

    def __init__(self, command: str, log: Path) -> None:
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        # Tests wait for lines of output, and Python's buffer can take many minutes to fill.
        variables = {"PATH": path, "PYTHONUNBUFFERED": "1"}
        super().__init__(["bash", "-c", f"exec {command}"], log, log.parent, **variables)

    @property
    def output(self) -> str:
        """The output so far, without the `pyrqlite run` banner and the failover messages."""
        ours = r"pyrqlite: .* is redirected to .*\n"
        # A warning may follow a prompt on the same line, and has a prefix after `basicConfig()`.
        logged = r"(?:WARNING:pyrqlite:)?http://\S+ is not responding\n"
        return re.sub(f"{ours}|{logged}", "", self.log.read_text())


@dataclass
class ScenarioSite:
    """A program's working directory. If `cluster` is set, `file` is redirected to the cluster."""

    folder: Path
    file: str = ""
    cluster: RqlitedCluster | None = None
    processes: list[Process] = field(default_factory=list)

    def start(self, command: str, *, redirect: bool = True) -> Process:
        """Start a shell command. To set environment variables, prefix the command with `env`."""
        if redirect and self.cluster is not None:
            database = shlex.quote(f"{self.file}=http://{hosts(self.cluster)}")
            command = f"python -m pyrqlite run --database {database} -- {command}"
        self.processes.append(Process(command, self.folder / f"process-{len(self.processes)}.log"))
        return self.processes[-1]

    def run(self, command: str, seconds: float = TIMEOUT) -> str:
        """Run a command, assert that it succeeds, and return its output.

        The working directory's path is replaced with "." in the output.
        """
        return self.start(command).finish(seconds).replace(str(self.folder), ".")

    def query(self, sql: str) -> str:
        """Run a query through `sqlite3`, as the program would, and return one row per line."""
        code = "import sqlite3, sys; print(*sqlite3.connect(sys.argv[1]).execute(sys.argv[2]), sep='\\n')"
        return self.run(shlex.join(["python", "-c", code, self.file, sql]))

    def kill_leader(self) -> None:
        """Kill the leader. Does nothing when the scenario runs on a file."""
        if self.cluster is not None:
            self.cluster.leader().kill()

    def close(self) -> None:
        """Kill all processes."""
        for process in self.processes:
            process.kill()


@dataclass
class Program:
    """A program from examples/programs/README.md, set up in `site` and started by `command`.

    On a cluster, `url` points to a follower that stays up, and `leader` is the leader node. On the
    embedded server, `url` points to that server, and `leader` is None.
    """

    site: ScenarioSite
    url: str
    leader: RqlitedNode | None
    command: str

    def start(self, arguments: str = "", *, command: str = "") -> Process:
        """Start `command` (by default, the documented command) with `arguments`."""
        return self.site.start(f"{command or self.command} {arguments}")

    def lose(self, process: Process) -> None:
        """Kill `process` and, on a cluster, the leader."""
        process.kill()
        if self.leader is not None:
            self.leader.kill()


@dataclass
class ScenarioComparison:
    """Implements the `compare` fixture. Tests that use it need the `cluster` marker."""

    folder: Path
    start_cluster: ClusterFactory

    def __call__[T](
        self, scenario: Callable[[ScenarioSite], T], file: str, *, foreign_keys: bool = False
    ) -> T:
        """Run `scenario` on a file and on a cluster, and return the result, which must match.

        The scenario must call `kill_leader` once. `file` is relative to its working directory.
        """
        expected = self._run(scenario, ScenarioSite(self.folder / "on-file", file))
        # Use rqlite's default timeouts, because a program's startup can starve a node of CPU.
        options = NodeOptions(foreign_keys=foreign_keys, raft_timeout="1s")
        cluster = self.start_cluster(options=options)
        site = ScenarioSite(self.folder / "on-cluster", file, cluster)
        assert self._run(scenario, site) == expected
        assert [node.running for node in cluster.nodes].count(False) == 1
        assert b"placeholder_of_pyrqlite" in (site.folder / file).read_bytes()
        return expected

    def _run[T](self, scenario: Callable[[ScenarioSite], T], site: ScenarioSite) -> T:
        (site.folder / site.file).parent.mkdir(parents=True)
        with closing(site):
            return scenario(site)


def work_through_faults(
    cluster: RqlitedCluster,
    workers: Sequence[Process],
    add: Callable[[range], Process],
    taken: str,
) -> range:
    """Inject one fault per batch of jobs, and return the range of all job numbers.

    The faults are, in order: kill the leader, suspend the leader, kill the first worker, and
    suspend the second worker. Nodes are restored after each batch.

    `add` starts a process that enqueues a range of jobs. `taken` is a query that counts the claimed
    jobs.
    """
    faults: list[Callable[[], None]] = [
        lambda: cluster.leader().kill(),
        lambda: cluster.leader().suspend(),
        workers[0].kill,
        lambda: workers[1].send_signal(signal.SIGSTOP),
    ]
    jobs = range(BATCH * len(faults))
    for first, fault in zip(jobs[::BATCH], faults, strict=True):
        producer = add(range(first, first + BATCH))
        wait_for_count(cluster, taken, first + WORKERS)
        fault()
        producer.finish()
        wait_for_count(cluster, taken, first + BATCH)
        cluster.revive()
    for worker in workers:
        worker.send_signal(signal.SIGCONT)
    return jobs


def wait_for_count(cluster: RqlitedCluster, sql: str, least: int) -> None:
    """Wait until the count returned by `sql` reaches `least`."""
    with closing(pyrqlite.connect(f"http://{hosts(cluster)}", autocommit=True)) as connection:
        wait_until(
            lambda: connection.execute(sql).fetchall()[0][0] >= least,
            what=f"{sql} gives {least}",
            seconds=TIMEOUT,
        )


def rows_of_all_nodes(cluster: RqlitedCluster, sql: str) -> list[tuple[Any, ...]]:
    """Wait until every table, including the driver's, matches on all nodes, then run `sql`."""
    tables = rows(cluster.leader(), "SELECT name FROM sqlite_master WHERE type = 'table'")

    def contents(node: RqlitedNode) -> str:
        return repr([rows(node, f'SELECT * FROM "{name}"') for (name,) in tables])

    wait_until(lambda: len(set(map(contents, cluster.nodes))) == 1, what="the nodes agree")
    return rows(cluster.leader(), sql)
