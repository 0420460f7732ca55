"""Adapt the driver's errors and warnings, which address a programmer, to a user of the shell."""

import logging
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from pyrqlite._database.state.lock_queue import STILL_HELD, WAS_HELD
from pyrqlite._runtime.advice import Advice, advice_of
from pyrqlite.errors import Error

_IN_SHELL = {
    Advice.BACKUP: "use `pyrqlite backup URL FILE`",
    Advice.ATTACH: "use a separate cluster for each database",
    Advice.SCRIPT: "Put it in a file, and run that with `pyrqlite load URL FILE`",
    Advice.INSERT_ROWS: "insert them with .import",
    Advice.CHANGES: "Use RETURNING",
    Advice.TOTAL_CHANGES: "Use RETURNING",
    Advice.SMALLER_BATCHES: "split the file",
    Advice.TIME_ZONE: "write the offset from UTC instead",
    Advice.PYTHON_FUNCTION: "If the name is right,",
    Advice.FORCE_LOAD: "use `pyrqlite load` with --force",
}


def reword_for_shell(error: Error) -> None:
    """Replace the advice about Python calls in an error's message and notes."""
    if advice := advice_of(error):
        replacement = _IN_SHELL[advice]
        error.args = (str(error).replace(advice, replacement),)
        notes = getattr(error, "__notes__", [])
        error.__notes__ = [note.replace(advice, replacement) for note in notes]


@contextmanager
def redirect_warnings(show: Callable[[str], None]) -> Iterator[None]:
    """Pass the driver's warnings to `show`, without their Python source. Any thread may call it."""

    def take(record: logging.LogRecord) -> bool:
        if record.levelno < logging.WARNING:
            return True

        if record.msg in (STILL_HELD, WAS_HELD) and isinstance(record.args, tuple):
            # The other arguments describe the Python caller.
            record.args = ("this session", record.args[1], "")
        show(f"warning: {record.getMessage().rstrip()}")
        return False

    logger = logging.getLogger("pyrqlite")
    logger.addFilter(take)
    try:
        with warnings.catch_warnings():
            warnings.showwarning = lambda message, *_: show(f"warning: {message}")
            yield
    finally:
        logger.removeFilter(take)
