"""Take code from the manual's pages, and follow them as a reader would.

`paste` runs single commands. A `Reader` follows a whole page: it writes the files, runs the commands
and checks their output. A block's language and the preceding paragraph determine how it is handled:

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
import importlib.util
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from textwrap import dedent
from types import ModuleType
from typing import Any

from pyrqlite.local_cluster import LocalCluster, find_rqlited
from tests import ROOT
from tests.support.background import Process
from tests.support.rqlited import free_port

DOCS = ROOT / "docs"
TUTORIAL = DOCS / "tutorial.md"
EXAMPLES = ROOT / "examples"
DEPLOYMENT_FILES = EXAMPLES / "deploy"

_BLOCK = re.compile(r"^ *```(\w+)\n(.*?)^ *```$", re.DOTALL | re.MULTILINE)
_CODE = re.compile(f"{_BLOCK.pattern}|`([^`]+)`", _BLOCK.flags)
_EXAMPLE_URL = re.compile(r"\bURL\b|http://(?:localhost|host1|10\.0\.0\.1):4001")
# A command that is only named, such as `pyrqlite load`, has no arguments.
_INLINE_COMMAND = re.compile(r"pyrqlite \S+ \S|sqlite3 \S")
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


def steps(page: Path | str) -> list[Step]:
    """Return the blocks of a page, or of some of its text."""
    texts = _BLOCK.split(page.read_text(encoding="utf-8") if isinstance(page, Path) else page)
    return [
        Step(" ".join(before.rstrip().rpartition("\n\n")[2].split()), language, dedent(text))
        for before, language, text in zip(texts[::3], texts[1::3], texts[2::3], strict=False)
    ]


def blocks(page: Path | str, *languages: str) -> list[str]:
    """Return the code blocks in these languages."""
    return [step.text for step in steps(page) if step.language in languages]


def blocks_with(page: str, text: str) -> list[str]:
    """Return the code blocks of a page of the manual that contain this text."""
    return [step.text for step in steps(DOCS / page) if text in step.text]


def section(page: str, heading: str) -> str:
    """Return the text under a heading, up to the next heading of any level."""
    text = (DOCS / page).read_text(encoding="utf-8")
    _, rest = re.split(rf"(?m)^#+ {re.escape(heading)}\n", text)
    return re.split(r"\n\n##+ ", rest)[0]


def inline_code(text: str, start: str) -> str:
    """Return the only piece of inline code that begins with `start`."""
    [code] = [code for _, _, code in _CODE.findall(text) if code.startswith(start)]
    return str(code)


def commands(text: str) -> list[str]:
    """Return the shell blocks and the inline commands, in the order of the page."""
    found = []
    for language, block, inline in _CODE.findall(text):
        if language in ("sh", "bash", "console"):
            found.append(dedent(block).strip())
        elif _INLINE_COMMAND.match(inline):
            found.append(inline)
    return found


def _tutorial_sections() -> dict[str, list[Step]]:
    _, *parts = re.split(r"(?m)^## (.+)\n", TUTORIAL.read_text(encoding="utf-8"))
    return dict(zip(parts[::2], map(steps, parts[1::2]), strict=True))


def tracks() -> list[str]:
    """Return the tutorial's headings that have an application. A reader follows one, on an empty cluster."""
    return [name for name, own in _tutorial_sections().items() if any(step.file for step in own)]


def track(heading: str) -> list[Step]:
    """Return a track's steps. The cluster starts just before the first step that needs it."""
    sections = _tutorial_sections()
    own = sections[heading]
    first = next(number for number, step in enumerate(own) if step.needs_rqlited)
    return [*own[:first], *sections["Start three nodes"], *own[first:]]


def load_example(name: str) -> ModuleType:
    """Import a program in examples/."""
    spec = importlib.util.spec_from_file_location(f"examples_{name}", EXAMPLES / f"{name}.py")
    module = importlib.util.module_from_spec(spec)
    sys.modules[spec.name] = module  # SQLAlchemy resolves annotations here
    spec.loader.exec_module(module)
    return module


def _environment(**variables: str) -> dict[str, str]:
    programs = [Path(sys.executable), *filter(None, [find_rqlited()])]
    path = os.pathsep.join([*(str(program.parent) for program in programs), os.environ["PATH"]])
    return {**os.environ, "PATH": path, **variables}


def _bash(script: str, **options: Any) -> subprocess.CompletedProcess[str]:
    defaults = {"env": _environment(), "stderr": subprocess.PIPE, "timeout": 300}
    command = ["bash", "-c", script]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, **defaults | options)


def _output(result: subprocess.CompletedProcess[str]) -> str:
    """Return the output of a script that must have succeeded."""
    assert result.returncode == 0, f"{result.args[-1]}\n{result.stdout}{result.stderr or ''}"
    return result.stdout


def paste(command: str, url: str, answers: str = "") -> subprocess.CompletedProcess[str]:
    """Run shell commands at a terminal, with `url` in place of the page's address."""
    script = _EXAMPLE_URL.sub(url, command)
    if shutil.which("sqlite3") is None:
        script = f'sqlite3() {{ {shlex.quote(sys.executable)} -m apsw "$@"; }}\n{script}'

    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, f"{answers}\nn\n".encode())
        return _bash(script, stdin=terminal, stderr=subprocess.STDOUT)
    finally:
        os.close(keyboard)
        os.close(terminal)


def follow(command: str, url: str) -> str:
    """Like `paste`, but confirm a question, assert that the commands succeed, and return their output."""
    return _output(paste(command, url, answers="y"))


def run_in_shell(command: str, password: str = "") -> subprocess.CompletedProcess[str]:
    """Run a command without a terminal, so that curl reads the password from its input."""
    environment = _environment(RQLITE_PASSWORD=password)
    return _bash(command, input=f"{password}\n", env=environment, start_new_session=True)


def assert_succeeds(command: str, password: str = "") -> None:
    _output(run_in_shell(command, password))


@dataclass
class Reader:
    """A simulated user who follows documentation pages in a working directory."""

    folder: Path
    stack: contextlib.ExitStack
    ports: dict[str, str] = field(default_factory=dict)
    servers: dict[str, Process] = field(default_factory=dict)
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
            script = f"set -e -o pipefail\n{commands}"
            self.printed = _output(_bash(script, cwd=self.folder, stdin=self.stdin, timeout=120))
            return
        port = next(iter(re.findall(r"\b\d{4,5}\b", commands)))
        if port in self.servers:
            _stop(self.servers[port])
        log = self.folder / f"server-{port}.log"
        server = Process(["bash", "-c", f"exec {commands}"], log, self.folder, **_environment())
        self.servers[port] = server
        self.stack.callback(_stop, server)
        server.wait_for_port(int(port))


@contextlib.contextmanager
def reader(folder: Path) -> Iterator[Reader]:
    """Yield a `Reader`, and stop its servers on exit."""
    with contextlib.ExitStack() as stack:
        yield Reader(folder, stack)


def _stop(server: Process) -> None:
    """Send SIGINT to the server's process group, as Ctrl-C does."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(server.pid, signal.SIGINT)
    server.wait(30)
