"""Stay as the application's parent to learn its exit code, and otherwise act as if exec had run.

    event                             effect
    a signal for this process         it is forwarded
    a signal for the whole group      nothing, because the application has received it too
    this process is killed            the application is killed
    the application is suspended      this process suspends itself, so that the shell notices
    the application ends              this process ends with the same code or signal

A signal does not show whom else it was sent to. A second child, the *companion*, stays idle in the
same process group. If it has a signal too, the sender was a terminal, `killpg` or systemd.
"""

import os
import resource
import signal
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn

_FAULTS = {signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV}
_HANDLED = signal.valid_signals() - _FAULTS - {signal.SIGKILL, signal.SIGSTOP}
_JOB_CONTROL = (signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)
# systemd signals a service's main process first, and then each of the others.
_BROADCAST_SECONDS = 0.05


def fork_application(final_code: Callable[[int], int]) -> None:
    """Fork, and return only in the child, which must then exec the application.

    `final_code` turns the application's exit code into this process's. A negative code is a signal.
    """
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _HANDLED)
    application = os.fork()
    if application == 0:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        return

    os.closerange(0, 2)  # a pipe's other end must notice when the application closes it

    # Each signal's number is written to this pipe, whichever thread receives the signal.
    signals, writer = os.pipe()
    os.set_blocking(writer, False)
    signal.set_wakeup_fd(writer)
    for handled in _HANDLED:
        signal.signal(handled, lambda *_: None)

    channel, companion_channel = socket.socketpair()
    companion = os.fork()
    if companion == 0:
        channel.close()
        _run_companion(companion_channel, application)
    companion_channel.close()

    # This process's own SIGPIPE is not meant for the application.
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _HANDLED)
    while (code := _reap(application, signals, writer)) is None:
        [number] = os.read(signals, 1)
        if number != signal.SIGCHLD:
            _forward(number, application, channel)

    with suppress(ProcessLookupError, ChildProcessError):
        os.kill(companion, signal.SIGKILL)
        os.waitpid(companion, 0)
    _exit(final_code(code))


def _run_companion(channel: socket.socket, application: int) -> NoReturn:
    """Answer whether a signal has arrived here too. Kill the application once the parent is gone."""
    try:
        with suppress(ConnectionError):
            while question := channel.recv(1):
                has_arrived = question[0] in signal.sigpending()
                if has_arrived:
                    signal.sigwait(question)
                channel.send(bytes([has_arrived]))
        os.kill(application, signal.SIGKILL)
    finally:
        os._exit(0)


def _forward(number: int, application: int, channel: socket.socket) -> None:
    time.sleep(_BROADCAST_SECONDS)
    is_broadcast = False
    with suppress(ConnectionError):  # the companion was killed
        channel.send(bytes([number]))
        is_broadcast = channel.recv(1) == b"\1"

    with suppress(ProcessLookupError, PermissionError):
        if not is_broadcast or os.getpgid(application) != os.getpgrp():
            os.kill(application, number)


def _reap(application: int, signals: int, writer: int) -> int | None:
    """Return the application's exit code, if it has ended. In a container, also collect orphans."""
    while True:
        process, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED)
        if process == 0:
            return None
        if process != application:
            continue

        if not os.WIFSTOPPED(status):
            return os.waitstatus_to_exitcode(status)
        if os.WSTOPSIG(status) in _JOB_CONTROL:
            handler = signal.signal(os.WSTOPSIG(status), signal.SIG_DFL)
            signal.raise_signal(os.WSTOPSIG(status))
            signal.signal(os.WSTOPSIG(status), handler)
            _drop_queued_stops(signals, writer)


def _drop_queued_stops(signals: int, writer: int) -> None:
    """Discard unread stop signals, as SIGCONT does. They would suspend the application again."""
    os.write(writer, bytes([signal.SIGCHLD]))  # so that the read cannot block
    queued = os.read(signals, 65536)
    os.write(writer, bytes(number for number in queued if number not in _JOB_CONTROL))


def _exit(code: int) -> NoReturn:
    if code < 0:
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # keep the application's core file
        if -code != signal.SIGKILL:
            signal.signal(-code, signal.SIG_DFL)
        signal.raise_signal(-code)
        code = 128 - code  # a container's first process survives its own signals
    os._exit(code)
