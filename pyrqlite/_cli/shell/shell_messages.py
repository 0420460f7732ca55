"""Adapt the driver's errors and warnings, which address a programmer, to a user of the shell."""

import logging
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager

# Advice that only a Python program can follow, and the shell's equivalent.
_ADVICE = {
    "use connection.admin.backup()": "use `pyrqlite backup URL FILE`",
    ", or attach a local file with pyrqlite.sqlite3": "",
    "Run it with executescript(), which commits first and returns no rows": (
        "Put it in a file, and run that with `pyrqlite load URL FILE`"
    ),
    "insert them with executemany()": "insert them with .import",
    "It also omits per-row counts for executemany(). Use cursor.rowcount": "Use RETURNING",
    "Sum cursor.rowcount instead": "Use RETURNING",
    "executemany() sends all rows": ".import sends all rows",
    "commit the rows in smaller batches": "split the file",
    "convert the time in Python": "write the offset from UTC instead",
    "The server cannot call Python functions or collations. Do this work in the application, or": (
        "If the name is right,"
    ),
}


def for_shell(message: str) -> str:
    """Return an error's message without advice about Python calls."""
    for advice, replacement in _ADVICE.items():
        message = message.replace(advice, replacement)
    return message


@contextmanager
def redirect_warnings(show: Callable[[str], None]) -> Iterator[None]:
    """Pass the driver's warnings to `show`, without their Python source. Any thread may call it."""

    def take(record: logging.LogRecord) -> bool:
        if record.levelno < logging.WARNING:
            return True

        if "held the database lock for" in record.msg and isinstance(record.args, tuple):
            # The other arguments describe the Python caller.
            record.args = ("this session", record.args[1], "")
        show(f"warning: {record.getMessage().rstrip()}")
        return False

    logger = logging.getLogger("pyrqlite")
    logger.addFilter(take)
    try:
        with warnings.catch_warnings():
            warnings.showwarning = lambda message, *_: show(f"warning: {for_shell(str(message))}")
            yield
    finally:
        logger.removeFilter(take)
