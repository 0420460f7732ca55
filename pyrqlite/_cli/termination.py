"""Let a command remove its temporary copies of the database when it is told to stop."""

import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

_CLEANUP_SECONDS = 5


@contextmanager
def interrupt_on_termination() -> Iterator[None]:
    """Treat SIGTERM and SIGHUP like Ctrl-C in the block, and then let the signal end the process.

    A signal that is already handled or ignored, as under nohup, is left alone.
    """
    if sys.platform == "win32" or threading.current_thread() is not threading.main_thread():
        yield
        return

    received: int | None = None

    def interrupt(number: int, frame: object) -> None:
        nonlocal received
        if received is not None:
            return  # shells and timeout(1) may repeat the signal
        received = number

        # The cleanup may send a request, which must not wait long for an unavailable cluster.
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        signal.alarm(_CLEANUP_SECONDS)
        raise KeyboardInterrupt

    handled = []
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) == signal.SIG_DFL:
            signal.signal(number, interrupt)
            handled.append(number)

    try:
        yield
    finally:
        for number in handled:
            signal.signal(number, signal.SIG_DFL)
        if received is not None:
            # systemd takes this for a clean stop, unlike the exit code 143.
            signal.raise_signal(received)
