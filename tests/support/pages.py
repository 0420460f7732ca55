"""Follow a documentation page: write its files, run its commands and check their output.

A code block's language and the preceding paragraph determine how it is handled:

- "Save this as `app.py`:" writes a file, and "Add this to the end of ..." appends to it. "In
  `app.py`, change the line ..." replaces the last assignment to the same name.
- An `sh` block is run. A server keeps running until the page ends or another server needs its port.
- A `text` block directly after an `sh` block is the expected output.
- `python` blocks without a file name are run in a shared namespace.
- `bash` blocks are covered by test_commands.py. Here, only `pyrqlite cluster` has an effect: it
  starts three nodes.
- The phrase "kill the leader" kills the leader before the block is handled.

Port numbers in the page are replaced with free ports.
"""

import contextlib
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from textwrap import dedent

from pyrqlite.local_cluster import LocalCluster, find_rqlited
from tests.support.rqlited import free_port, wait_until

_BLOCK = re.compile(r"^ *```(\w+)\n(.*?)^ *```$", re.DOTALL | re.MULTILINE)
_FILE = re.compile(r"`([\w./-]+\.\w+)`")
_CLUSTER = "pyrqlite cluster"
_SERVER = re.compile(r"(uvicorn|rqlited|python manage.py runserver|python -m rqlite_embedded) ")
_PORT = re.compile(r"\b(?:40[01]\d|8000)\b")


@dataclass(frozen=True)
class Step:
    """One block of a page, and the paragraph before it."""

    before: str
    language: str
    text: str

    @property
    def file(self) -> str | None:
        """The file that the block belongs to."""
        found = _FILE.findall(self.before)
        return found[-1] if found and self.before.endswith(":") else None

    @property
    def starts_rqlited(self) -> bool:
        """Whether the block starts a real server, or several."""
        return _CLUSTER in self.text or (self.language, self.text[:8]) == ("sh", "rqlited ")

    @property
    def needs_rqlited(self) -> bool:
        """Whether the block starts a real server or talks to one."""
        return self.starts_rqlited or "localhost:4001" in self.text


def steps(page: Path) -> list[Step]:
    """Return the blocks of a page."""
    texts = _BLOCK.split(page.read_text(encoding="utf-8"))
    return [
        Step(" ".join(before.rstrip().rpartition("\n\n")[2].split()), language, dedent(text))
        for before, language, text in zip(texts[::3], texts[1::3], texts[2::3], strict=False)
    ]


@dataclass
class Reader:
    """A simulated user who follows documentation pages in a working directory."""

    folder: Path
    stack: contextlib.ExitStack
    ports: dict[str, str] = field(default_factory=dict)
    servers: dict[str, subprocess.Popen[bytes]] = field(default_factory=dict)
    namespace: dict[str, object] = field(default_factory=lambda: {"__name__": "__example__"})
    cluster: LocalCluster | None = None
    printed: str | None = None
    stdin: int | None = None

    def follow(self, step: Step) -> None:
        """Run, save or check one code block."""
        text = _PORT.sub(lambda found: self._port(found[0]), step.text)
        if "kill the leader" in step.before.lower():
            assert self.cluster is not None
            assert self.cluster.leader is not None
            self.cluster.leader.kill()
        printed, self.printed = self.printed, None
        if step.language == "sh":
            self._run(text)
        elif step.language == "text":
            assert printed is None or printed.strip() == text.strip(), printed
        elif step.language == "bash":
            if _CLUSTER in text:
                self.start_cluster(3, *(["-fk"] if "--fk" in text else []))
        elif step.file:
            self._write(self.folder / step.file.lstrip("/"), step.before, text)
        elif step.language == "python":
            exec(compile(text, step.before, "exec", dont_inherit=True), self.namespace)

    def start_cluster(self, size: int, *flags: str) -> None:
        """Start a cluster, and map the documented ports 4001, 4003 and 4005 to its nodes."""
        self.cluster = self.stack.enter_context(LocalCluster(size, flags=flags))
        for written, node in zip(("4001", "4003", "4005"), self.cluster.nodes, strict=False):
            self.ports[written] = node.url.rpartition(":")[2]

    def _port(self, written: str) -> str:
        if written not in self.ports:
            self.ports[written] = str(free_port())
        return self.ports[written]

    def _write(self, file: Path, before: str, text: str) -> None:
        if "the end of" in before:
            text = file.read_text() + text
        elif re.search("change the (first )?line", before):
            start = text.partition("=")[0] + "="
            lines = file.read_text().splitlines(keepends=True)
            # If no assignment matches, as with an import, replace the first line.
            places = [n for n, line in enumerate(lines) if line.startswith(start)] or [0]
            lines[places[-1]] = text
            text = "".join(lines)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def _run(self, commands: str) -> None:
        if not _SERVER.match(commands):
            self._execute(["bash", "-e", "-o", "pipefail", "-c", commands])
            return
        port = next(iter(re.findall(r"\b\d{4,5}\b", commands)))
        if port in self.servers:
            _stop(self.servers[port])
        log = self.stack.enter_context((self.folder / f"server-{port}.log").open("ab"))
        server = subprocess.Popen(
            ["bash", "-c", f"exec {commands}"],
            cwd=self.folder,
            env=_environment(),
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        self.servers[port] = server
        self.stack.callback(_stop, server)
        wait_until(lambda: _listens(int(port)) or server.poll() is not None, what=commands)
        assert server.poll() is None, Path(log.name).read_text()

    def _execute(self, command: list[str]) -> None:
        done = subprocess.run(
            command,
            cwd=self.folder,
            env=_environment(),
            stdin=self.stdin,
            capture_output=True,
            text=True,
            timeout=120,
        )
        assert done.returncode == 0, f"{command[-1]}\n{done.stdout}{done.stderr}"
        self.printed = done.stdout


@contextlib.contextmanager
def reader(folder: Path) -> Iterator[Reader]:
    """Yield a `Reader`, and stop its servers on exit."""
    with contextlib.ExitStack() as stack:
        yield Reader(folder, stack)


def _environment() -> dict[str, str]:
    programs = [Path(sys.executable), *filter(None, [find_rqlited()])]
    path = os.pathsep.join([*(str(program.parent) for program in programs), os.environ["PATH"]])
    return {**os.environ, "PATH": path}


def _listens(port: int) -> bool:
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 1):
        return True
    return False


def _stop(server: subprocess.Popen[bytes]) -> None:
    """Send SIGINT to the server's process group, as Ctrl-C does."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(server.pid, signal.SIGINT)
    server.wait(30)
