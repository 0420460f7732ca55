"""Run a function that takes over its process. A fork is much quicker than a new interpreter."""

import multiprocessing
import os
import sys
from contextlib import contextmanager

from pyrqlite._cli.process_tree import descendants, kill, read_process
from tests.support.rqlited import wait_until

SECONDS = 90


def until(condition):
    return wait_until(condition, what="the processes have reacted", seconds=SECONDS)


class Forked:
    """A function that runs in its own session. Python's output, and descriptor 1, go to `log`."""

    def __init__(self, log, main):
        self._log = log
        log.touch()
        self.process = multiprocessing.get_context("fork").Process(target=self._run, args=[main])
        self.process.start()

    def _run(self, main):
        os.setsid()
        with self._log.open("a", buffering=1) as log:
            sys.stdout = log
            sys.stderr = log
            os.dup2(log.fileno(), 1)
            sys.exit(main())

    @property
    def output(self):
        return self._log.read_text()

    def printed_process(self):
        """Return the process ID with which the output begins."""
        return int(until(lambda: self.output).split()[0])

    def send(self, number):
        os.kill(self.process.pid, number)

    def exit_code(self):
        until(lambda: self.process.exitcode is not None)
        return self.process.exitcode


@contextmanager
def forked(log, main):
    """Yield a `Forked`, and at the end kill it and its descendants. This needs Linux."""
    child = Forked(log, main)
    try:
        yield child
    finally:
        if child.process.is_alive():
            kill([read_process(child.process.pid), *descendants(child.process.pid)])
        child.process.join()
        child.process.close()
