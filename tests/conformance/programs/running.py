"""Run third-party programs as subprocesses, and compare their results."""

import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

from tests import ROOT
from tests.support.rqlited import NodeOptions, RqlitedCluster, RqlitedNode, wait_until
from tests.support.servers import ClusterFactory

PAGE = ROOT / "examples" / "programs" / "README.md"
SCENARIOS = Path(__file__).parent / "scenarios"  # scripts and projects for the programs
TIMEOUT = 300.0  # seconds
FOREIGN_KEY_WARNING = "Foreign keys are not enforced"


class Process:
    """A subprocess in its own process group, with its output captured in a log file."""

    def __init__(self, command: str, folder: Path, number: int) -> None:
        self.command = command
        self.log = folder / f"process-{number}.log"
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"

        # Tests wait for lines of output, and Python's buffer can take many minutes to fill.
        environment = {**os.environ, "PATH": path, "PYTHONUNBUFFERED": "1"}
        with self.log.open("wb") as log:
            self._process = subprocess.Popen(
                ["bash", "-c", f"exec {command}"],
                cwd=folder,
                env=environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    @property
    def output(self) -> str:
        """The output so far, without the `pyrqlite run` banner and the failover messages."""
        ours = r"pyrqlite: .* is redirected to .*\n"
        # A warning may follow a prompt on the same line, and has a prefix after `basicConfig()`.
        logged = r"(?:WARNING:pyrqlite:)?http://\S+ is not responding\n"
        return re.sub(f"{ours}|{logged}", "", self.log.read_text())

    def wait_for(self, text: str, seconds: float = TIMEOUT) -> None:
        """Wait until `text` appears in the output."""
        wait_until(
            lambda: text in self.output or self._process.poll() is not None,
            what=f"{self.command} prints {text!r}",
            seconds=seconds,
        )
        assert text in self.output, self.output

    def finish(self, seconds: float = TIMEOUT) -> str:
        """Wait for the process to exit, assert that it succeeded, and return its output."""
        assert self._process.wait(seconds) == 0, self.output
        return self.output

    @property
    def was_killed(self) -> bool:
        """Whether the process was terminated by SIGKILL."""
        return self._process.poll() == -signal.SIGKILL

    def send_signal(self, number: int) -> None:
        """Send a signal to the process, unless it has already exited."""
        self._process.send_signal(number)

    def kill(self) -> None:
        """Kill the whole process group with SIGKILL, simulating a power failure."""
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()


@dataclass
class Program:
    """A program from examples/programs/README.md, set up in `folder` and started by `command`.

    On a cluster, `url` points to a follower that stays up, and `leader` is the leader node. On the
    embedded server, `url` points to that server, and `leader` is None.
    """

    folder: Path
    url: str
    leader: RqlitedNode | None
    command: str
    processes: list[Process] = field(default_factory=list)

    def start(self, arguments: str = "", *, command: str = "") -> Process:
        """Start `command` (by default, the documented command) with `arguments`."""
        text = f"{command or self.command} {arguments}"
        self.processes.append(Process(text, self.folder, len(self.processes)))
        return self.processes[-1]

    def lose(self, process: Process) -> None:
        """Kill `process` and, on a cluster, the leader."""
        process.kill()
        if self.leader is not None:
            self.leader.kill()

    def stop(self) -> None:
        """Kill all processes."""
        for process in self.processes:
            process.kill()


@dataclass
class ScenarioSite:
    """A scenario's working directory. If `cluster` is set, `file` is redirected to the cluster."""

    folder: Path
    file: str
    cluster: RqlitedCluster | None = None
    processes: list[Process] = field(default_factory=list)

    def start(self, command: str) -> Process:
        """Start a shell command. To set environment variables, prefix the command with `env`."""
        if self.cluster is not None:
            nodes = ",".join(node.http_address for node in self.cluster.nodes)
            database = shlex.quote(f"{self.file}=http://{nodes}")
            command = f"python -m pyrqlite run --database {database} -- {command}"
        self.processes.append(Process(command, self.folder, len(self.processes)))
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
