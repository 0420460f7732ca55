"""Run the programs of docs/programs.md as their readers do: in several processes, of which one is killed.

A test module is skipped if its program is not installed. With the fixture `program` it names its part of the page
in `PROGRAM`. With `compare` it runs the program unchanged: on a file, and with `pyrqlite run` on a cluster.
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

import pytest

from rqlite_embedded import EmbeddedServer, Options
from tests.docs.pages import reader, steps
from tests.support.rqlited import NodeOptions, RqlitedCluster, RqlitedNode, wait_until
from tests.support.servers import ClusterFactory

PAGE = Path(__file__).parents[2] / "docs" / "programs.md"
SCENARIOS = Path(__file__).parent / "scenarios"  # what the programs run
TIMEOUT = 300.0  # seconds
T = TypeVar("T")


class Process:
    """A process of a program, with all that it has started."""

    def __init__(self, command: str, folder: Path, number: int) -> None:
        self.command = command
        self.log = folder / f"process-{number}.log"
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        with self.log.open("wb") as log:
            self._process = subprocess.Popen(
                ["bash", "-c", f"exec {command}"],
                cwd=folder,
                env={**os.environ, "PATH": path},
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    @property
    def output(self) -> str:
        """What it has printed, without the greeting of `pyrqlite run` and the driver's advice on its SQL."""
        ours = r"pyrqlite: .* is redirected to .*\n|\S+: DeterminismWarning: .*\n  .*\n"
        return re.sub(ours, "", self.log.read_text())

    def wait_for(self, text: str, seconds: float = TIMEOUT) -> None:
        """Wait until it has printed this."""
        wait_until(
            lambda: text in self.output or self._process.poll() is not None,
            what=f"{self.command} prints {text!r}",
            seconds=seconds,
        )
        assert text in self.output, self.output

    def finish(self, seconds: float = TIMEOUT) -> str:
        """Wait for its end, which has to be a success, and return what it has printed."""
        assert self._process.wait(seconds) == 0, self.output
        return self.output

    @property
    def was_killed(self) -> bool:
        """Whether SIGKILL has ended it."""
        return self._process.poll() == -signal.SIGKILL

    def send_signal(self, number: int) -> None:
        """Send it a signal, unless it has ended."""
        self._process.send_signal(number)

    def kill(self) -> None:
        """Kill it at once, as a power failure does."""
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()


@dataclass
class Program:
    """One program of the page, whose files are in `folder`. `command` starts it.

    `url` is a node of a cluster that stays, and `leader` the one that leads; or the embedded server, and None.
    """

    folder: Path
    url: str
    leader: RqlitedNode | None
    command: str
    processes: list[Process] = field(default_factory=list)

    def start(self, arguments: str = "", *, command: str = "") -> Process:
        """Start the command of the page, with these arguments, or another one."""
        text = f"{command or self.command} {arguments}"
        self.processes.append(Process(text, self.folder, len(self.processes)))
        return self.processes[-1]

    def lose(self, process: Process) -> None:
        """Kill a process, and the leader of the cluster with it."""
        process.kill()
        if self.leader is not None:
            self.leader.kill()

    def stop(self) -> None:
        """Kill all processes."""
        for process in self.processes:
            process.kill()


@pytest.fixture(params=["embedded", pytest.param("cluster", marks=pytest.mark.cluster)])
def program(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Program]:
    """The program of the module, on the embedded server and on three real nodes."""
    _, found, rest = PAGE.read_text().partition(f"\n## {request.module.PROGRAM}")
    assert found
    part = tmp_path / "part.md"
    part.write_text(rest.partition("\n## ")[0])
    with reader(tmp_path) as follower:
        leader = None
        if request.param == "embedded":
            server = EmbeddedServer(None, Options(fk=True))
            url = follower.stack.enter_context(server).url
        else:
            start = request.getfixturevalue("cluster_factory")
            cluster = start(options=NodeOptions(foreign_keys=True))
            leader, url = cluster.leader(), cluster.followers()[0].url
        follower.ports["4001"] = url.rpartition(":")[2]
        for step in steps(part):
            follower.follow(step)
        command, *_ = [step.text.strip() for step in steps(part) if step.language == "bash"]
        started = Program(tmp_path, url, leader, command.replace("4001", follower.ports["4001"]))
        follower.stack.callback(started.stop)
        yield started


@dataclass
class ScenarioSite:
    """An empty folder in which a scenario runs its commands. With a `cluster`, `file` is redirected to it."""

    folder: Path
    file: str
    cluster: RqlitedCluster | None = None
    processes: list[Process] = field(default_factory=list)

    def start(self, command: str) -> Process:
        """Start a command of the shell. For variables, begin it with `env`."""
        if self.cluster is not None:
            nodes = ",".join(node.http_address for node in self.cluster.nodes)
            database = shlex.quote(f"{self.file}=http://{nodes}")
            command = f"python -m pyrqlite run --database {database} -- {command}"
        self.processes.append(Process(command, self.folder, len(self.processes)))
        return self.processes[-1]

    def run(self, command: str, seconds: float = TIMEOUT) -> str:
        """Run a command, which has to succeed. Return what it has printed, with "." for the folder."""
        return self.start(command).finish(seconds).replace(str(self.folder), ".")

    def query(self, sql: str) -> str:
        """Return the rows of a query, one in a line, as `sqlite3` shows them to the program."""
        code = "import sqlite3, sys; print(*sqlite3.connect(sys.argv[1]).execute(sys.argv[2]), sep='\\n')"
        return self.run(shlex.join(["python", "-c", code, self.file, sql]))

    def kill_leader(self) -> None:
        """Kill the leader of the cluster; on a file, do nothing."""
        if self.cluster is not None:
            self.cluster.leader().kill()

    def close(self) -> None:
        """Kill all processes."""
        for process in self.processes:
            process.kill()


@dataclass
class ScenarioComparison:
    """The fixture `compare`. Mark its tests with `cluster`."""

    folder: Path
    start_cluster: ClusterFactory

    def __call__(
        self, scenario: Callable[[ScenarioSite], T], file: str, *, foreign_keys: bool
    ) -> T:
        """Run a scenario on a file, and on three nodes. Return its result, which has to be the same on both.

        The scenario has to call `kill_leader` once. `file` is relative to the folder of the site.
        """
        expected = self._run(scenario, ScenarioSite(self.folder / "on-file", file))
        # With rqlite's own timeouts, since a program that starts can keep a node from the CPU.
        options = NodeOptions(foreign_keys=foreign_keys, raft_timeout="1s")
        cluster = self.start_cluster(options=options)
        site = ScenarioSite(self.folder / "on-cluster", file, cluster)
        assert self._run(scenario, site) == expected
        assert [node.running for node in cluster.nodes].count(False) == 1
        assert b"placeholder_of_pyrqlite" in (site.folder / file).read_bytes()
        return expected

    def _run(self, scenario: Callable[[ScenarioSite], T], site: ScenarioSite) -> T:
        (site.folder / site.file).parent.mkdir(parents=True)
        with closing(site):
            return scenario(site)


@pytest.fixture
def compare(tmp_path: Path, cluster_factory: ClusterFactory) -> ScenarioComparison:
    """Compare what a program does on a file and on a cluster that loses its leader."""
    return ScenarioComparison(tmp_path, cluster_factory)


@pytest.fixture(params=[False, True], ids=["without-fk", "with-fk"])
def foreign_keys(request: pytest.FixtureRequest) -> bool:
    """Whether the nodes are started with -fk."""
    return bool(request.param)


@pytest.fixture
def three_nodes(cluster_factory: ClusterFactory, foreign_keys: bool) -> RqlitedCluster:
    """A cluster with rqlite's own timeouts, without and with -fk."""
    return cluster_factory(options=NodeOptions(foreign_keys=foreign_keys, raft_timeout="1s"))
