"""Stay as the application's parent to learn its exit code, and otherwise act as if exec had run.

    event                             effect
    a signal for this process         it is forwarded
    a signal for the whole group      nothing, because the application has received it too
    this process is killed            the application is killed
    the application is suspended      this process suspends itself, so that the shell notices

A signal does not show whom else it was sent to. A second child, the *companion*, stays idle in the
same process group. If it has a signal too, the sender was a terminal, `killpg` or systemd.

`single_instance/lease_supervisor.py` adds the rules for a lease.
"""

import os
import resource
import select
import signal
import socket
import sys
import time
import traceback
from collections.abc import Callable, Set
from contextlib import suppress
from typing import NoReturn

from pyrqlite._cli.exit_codes import exit_code_of
from pyrqlite._cli.process_tree import descendants, kill

_FAULTS = {signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV}
_JOB_CONTROL = {signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU}
# systemd signals a service's main process first, and then each of the others.
_BROADCAST_SECONDS = 0.05


class Supervisor:
    """The parent of one child. `main` runs in the child, and execs or returns an exit code."""

    _forwarded: Set[int] = signal.valid_signals() - _FAULTS - {signal.SIGKILL, signal.SIGSTOP}
    _shares_group = True  # with the application

    def __init__(self, main: Callable[[], int]) -> None:
        self._exit_code: int | None = None
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, self._forwarded)
        self._child = os.fork()
        if self._child == 0:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            _run_in_child(main)

        # Each signal's number is written to this pipe, whichever thread receives the signal.
        self._signals, self._writer = os.pipe()
        os.set_blocking(self._writer, False)
        signal.set_wakeup_fd(self._writer)
        for number in self._forwarded:
            signal.signal(number, lambda *_: None)

        self._companion = 0
        if self._shares_group:
            self._start_companion()

        # This process's own SIGPIPE is not meant for the application.
        signal.signal(signal.SIGPIPE, signal.SIG_IGN)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, self._forwarded)

    def wait(self) -> int:
        """Forward signals until the child ends. Return its exit code, or its signal if negative."""
        os.closerange(0, 2)  # a pipe's other end must notice when the application closes it
        while self._exit_code is None:
            self._poll(None)
        return self._exit_code

    def kill(self) -> None:
        """Kill the child and, on Linux, its descendants. After SIGTERM, it could exit with 0."""
        with suppress(ProcessLookupError, PermissionError):
            others = descendants(self._child) if sys.platform == "linux" else []
            os.kill(self._child, signal.SIGKILL)
            kill(others)

    def _poll(self, seconds: float | None) -> None:
        """Wait for a signal and forward it, and then collect the processes that have ended."""
        if select.select([self._signals], [], [], seconds)[0]:
            [number] = os.read(self._signals, 1)
            if number != signal.SIGCHLD:
                self._forward(number)
        self._reap()

    def _forward(self, number: int) -> None:
        with suppress(ProcessLookupError, PermissionError):
            if not self._is_broadcast(number) or os.getpgid(self._child) != os.getpgrp():
                os.kill(self._child, number)

    def _reap(self) -> bool:
        """Collect the processes that have ended, and return whether any child is left."""
        while True:
            try:
                process, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED)
            except ChildProcessError:
                return False

            if process == 0:
                return True
            if process == self._companion and not os.WIFSTOPPED(status):
                self._companion = 0
            if process != self._child or self._exit_code is not None:
                continue

            if not os.WIFSTOPPED(status):
                self._exit_code = os.waitstatus_to_exitcode(status)
                if self._companion:
                    os.kill(self._companion, signal.SIGKILL)
                    os.waitpid(self._companion, 0)
            elif os.WSTOPSIG(status) in _JOB_CONTROL & self._forwarded:
                self._suspend(os.WSTOPSIG(status))

    def _suspend(self, number: int) -> None:
        handler = signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)
        signal.signal(number, handler)

        # Discard unread stop signals, as SIGCONT does. They would suspend the application again.
        os.write(self._writer, bytes([signal.SIGCHLD]))  # so that the read cannot block
        queued = os.read(self._signals, 65536)
        os.write(self._writer, bytes(number for number in queued if number not in _JOB_CONTROL))

    def _is_broadcast(self, number: int) -> bool:
        time.sleep(_BROADCAST_SECONDS)
        with suppress(ConnectionError):  # the companion was killed
            self._channel.send(bytes([number]))
            return self._channel.recv(1) == b"\1"
        return False

    def _start_companion(self) -> None:
        self._channel, channel = socket.socketpair()
        self._companion = os.fork()
        if self._companion:
            channel.close()
            return

        try:
            self._channel.close()
            os.closerange(0, 2)
            with suppress(ConnectionError):
                while question := channel.recv(1):
                    has_arrived = question[0] in signal.sigpending()
                    if has_arrived:
                        signal.sigwait(question)
                    channel.send(bytes([has_arrived]))
            self._after_own_death()
        finally:
            os._exit(0)

    def _after_own_death(self) -> None:
        """Run in the companion, once the supervisor has been killed."""
        os.kill(self._child, signal.SIGKILL)


def exit_with(code: int) -> NoReturn:
    """End this process as a child has ended. A negative `code` is the number of a signal."""
    if code < 0:
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # keep the application's core file
        if -code != signal.SIGKILL:
            signal.signal(-code, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [-code])
        signal.raise_signal(-code)
        code = 128 - code  # a container's first process survives its own signals
    os._exit(code)


def _run_in_child(main: Callable[[], int]) -> NoReturn:
    """Run a child's function, and never return to the code that its parent is running."""
    code = 1
    try:
        code = exit_code_of(main)
    except BaseException:
        traceback.print_exc()
    finally:
        exit_with(code)
