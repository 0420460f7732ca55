"""Servers and other programs that run beside a test, with their output in a log file."""

import os
import signal
import socket
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.support.rqlited import wait_until

TIMEOUT = 300.0  # seconds


class Process(subprocess.Popen[str]):
    """A process that runs in its own process group, and is killed at the end of a `with` block.

    Its output is appended to `log`, and `variables` are added to its environment.
    """

    def __init__(
        self,
        command: Sequence[object],
        log: Path,
        cwd: Path | None = None,
        *,
        stdin: int = subprocess.DEVNULL,
        stderr: int | None = subprocess.STDOUT,
        **variables: str,
    ) -> None:
        self.log = log
        with log.open("ab") as file:
            super().__init__(
                command,
                cwd=cwd,
                env=os.environ | variables,
                stdin=stdin,
                stdout=file,
                stderr=stderr,
                text=True,
                start_new_session=True,
            )

    def __exit__(self, *error: object) -> None:
        self.kill()
        super().__exit__(*error)

    @property
    def output(self) -> str:
        return self.log.read_text()

    def wait_for(self, text: str, seconds: float = TIMEOUT) -> None:
        """Wait until `text` appears in the output."""
        self._wait_until(lambda: text in self.output, f"prints {text!r}", seconds)

    def wait_for_port(self, port: int, host: str = "127.0.0.1") -> None:
        """Wait until the process listens on a loopback port."""

        def is_listening() -> bool:
            with socket.socket() as client:
                return client.connect_ex((host, port)) == 0

        self._wait_until(is_listening, f"listens on port {port}", TIMEOUT)

    def _wait_until(self, condition: Callable[[], bool], what: str, seconds: float) -> None:
        """Wait for a condition, but fail as soon as the process has exited without meeting it."""
        what = f"{self.args} {what}"
        wait_until(lambda: condition() or self.poll() is not None, what=what, seconds=seconds)
        assert condition(), self.output

    def finish(self, seconds: float = TIMEOUT) -> str:
        """Wait for the process to exit, assert that it succeeded, and return its output."""
        assert self.wait(seconds) == 0, self.output
        return self.output

    def kill(self) -> None:
        """Kill the whole process group with SIGKILL, as a power failure would."""
        if self.poll() is None:
            os.killpg(self.pid, signal.SIGKILL)
            self.wait()
