"""Supervise all descendants under a lease. The command and the launcher both run this code."""

import ctypes
import os
import signal
import time
from collections.abc import Callable

from pyrqlite._cli.process_tree import (
    Pause,
    Process,
    descendants,
    kill,
    read_process,
    send_signal,
)
from pyrqlite._cli.single_instance.instance_lease import LOST, InstanceLease, now
from pyrqlite._cli.supervisor import Supervisor
from pyrqlite._cli.terminal_text import tell_operator

POLL_SECONDS = 0.1
FORWARDED_SIGNALS = {
    signal.SIGHUP,
    signal.SIGINT,
    signal.SIGQUIT,
    signal.SIGTERM,
    signal.SIGUSR1,
    signal.SIGUSR2,
}
# How long other processes may outlive the child.
_LINGER_SECONDS = 2.0
# How much longer they get if the application was told to stop.
_STOP_SECONDS = 30.0
# Meanwhile, this is the time between searches for new orphans, which read all of `/proc`.
_SEARCH_SECONDS = 1.0
# A paused server keeps its port, where requests pile up, so the pause must end. It ends sooner if
# the application was told to stop.
_PAUSE_SECONDS = 60.0
_STOPPING_PAUSE_SECONDS = 8.0
# How long killed processes may take to end, for example to free their memory.
_KILL_SECONDS = 30.0
_KILL_POLL_SECONDS = 0.05
# From prctl(2).
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36

_OUT_OF_REACH = (
    "cannot stop all of the application's processes: one runs as another user, or /proc hides it. "
    "End it, because another machine may now start the application"
)
_STUCK = (
    "cannot stop all of the application's processes: one has outlasted SIGKILL, as on a file "
    "system that does not respond"
)


def run_launcher(lease: InstanceLease, command: int, start_application: Callable[[], int]) -> int:
    """Start the application once the lease is held, supervise it, and return its exit code.

    `command` is the ID of the command's process. If this function returns, no process of the
    application is left.
    """

    def expiry() -> float:
        return lease.expiry if os.getppid() == command else LOST

    def in_application_process() -> int:
        # The command may be killed together with the launcher.
        _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, FORWARDED_SIGNALS)
        return start_application()

    while not (lease.is_acquired and now() < expiry()):
        if expiry() == LOST:
            return os.EX_TEMPFAIL
        # With a timeout, sigtimedwait would invent a signal after SIGSTOP and SIGCONT.
        received = signal.sigtimedwait(FORWARDED_SIGNALS, 0)
        if received and signal.getsignal(received.si_signo) != signal.SIG_IGN:  # as under nohup
            return -received.si_signo
        time.sleep(POLL_SECONDS)

    supervisor = LeaseSupervisor(in_application_process, expiry)
    # The launcher must outlive Ctrl-Z, and a SIGKILL for the command's process group.
    os.setpgid(0, 0)
    # With `stty tostop`, a message would now stop the launcher.
    signal.signal(signal.SIGTTOU, signal.SIG_IGN)

    exit_code = supervisor.wait_for_all()
    return os.EX_TEMPFAIL if exit_code is None else exit_code


class LeaseSupervisor(Supervisor):
    """The parent of one child, and of each descendant whose own parent has ended.

    Args:
        main: The function that the child runs. It returns the child's exit code.
        expiry: Returns the `now()` from which the descendants must be paused, or LOST if they must
            be killed.
    """

    _forwarded = FORWARDED_SIGNALS
    _shares_group = False

    def __init__(self, main: Callable[[], int], expiry: Callable[[], float]) -> None:
        self._expiry = expiry
        self._pause = Pause(self._processes_to_pause)
        self._is_stopping = False
        self._has_expired = False  # as of the last poll

        _prctl(_PR_SET_CHILD_SUBREAPER, 1)
        super().__init__(main)

    def wait_for_all(self) -> int | None:
        """Forward signals until the child ends, and return once no descendant is left.

        Return the child's exit code, or None if `expiry` made it necessary to kill the child.
        Raises OSError if a process cannot be paused or killed. The command must then exit, so that
        systemd or the container kills it.
        """
        try:
            while self._exit_code is None and self._may_live():
                self._poll_lease()
            self._wait_for_orphans()
            exit_code = self._exit_code

            if self._may_live() and self._is_any_left():
                tell_operator(
                    "killing the processes that the application left behind. Run it in the foreground"
                )
            return exit_code
        finally:
            self._kill_descendants()

    def _may_live(self) -> bool:
        seconds = _STOPPING_PAUSE_SECONDS if self._is_stopping else _PAUSE_SECONDS
        return now() < self._expiry() + seconds

    def _wait_for_orphans(self) -> None:
        """Give the remaining processes time to end, and ask them to if the application is stopping."""
        deadline = now() + _LINGER_SECONDS
        while now() < deadline and self._may_live() and self._is_any_left():
            self._poll_lease()

        # A shell script ends at once, without passing the signal on to the server that it started.
        deadline += _STOP_SECONDS
        told: set[Process] = set()
        search_at = now()
        while self._is_stopping and now() < deadline and self._may_live() and self._is_any_left():
            if now() >= search_at:
                orphans = {found for found in self._processes() if found.parent == os.getpid()}
                send_signal(orphans - told, signal.SIGTERM)
                told = orphans
                search_at = now() + _SEARCH_SECONDS
            self._poll_lease()

    def _poll_lease(self) -> None:
        """Wait briefly for a signal, and then pause or resume."""
        remaining = self._expiry() - now()
        self._poll(remaining if 0 < remaining < POLL_SECONDS else POLL_SECONDS)
        self._pause_or_resume()

    def _pause_or_resume(self) -> None:
        if now() < self._expiry():
            was_paused = self._pause.is_active
            self._pause.resume()
            self._has_expired = False
            if was_paused:
                tell_operator("resumed the application")
            return

        is_hidden = self._exit_code is None and read_process(self._child) is None
        if not self._pause.stop() or is_hidden:
            raise PermissionError(_OUT_OF_REACH)

        if self._pause.is_active and not self._has_expired and self._may_live():
            tell_operator("paused the application until the cluster confirms its lease")
        self._has_expired = True

    def _kill_descendants(self) -> None:
        deadline = now() + _KILL_SECONDS
        while self._is_any_left():
            has_killed = kill(self._processes())
            time.sleep(_KILL_POLL_SECONDS)

            if not has_killed and self._is_any_left():
                raise PermissionError(_OUT_OF_REACH)
            if now() > deadline and self._is_any_left():
                raise TimeoutError(_STUCK)

    def _forward(self, number: int) -> None:
        if number in (signal.SIGINT, signal.SIGTERM):
            self._is_stopping = True

        # A terminal sends Ctrl-C and Ctrl-\ to the whole group.
        may_be_key = self._shares_group and number in (signal.SIGINT, signal.SIGQUIT)
        if self._exit_code is not None or (may_be_key and self._is_broadcast(number)):
            return

        try:
            os.kill(self._child, number)
        except PermissionError:
            tell_operator(f"cannot pass on {signal.Signals(number).name} to another user")
            if self._is_stopping:
                raise PermissionError(_OUT_OF_REACH) from None

    def _after_own_death(self) -> None:
        """Spare the launcher, which kills the application and its descendants."""

    # The command's supervisor overrides the following methods.

    def _processes(self) -> list[Process]:
        """Return the processes that must not outlive this process, each after its parent."""
        return descendants(os.getpid())

    def _processes_to_pause(self) -> list[Process]:
        return self._processes()

    def _is_any_left(self) -> bool:
        return self._reap()


def _prctl(option: int, value: int) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.prctl(option, ctypes.c_ulong(value)) != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"cannot supervise the application: {os.strerror(number)}")
