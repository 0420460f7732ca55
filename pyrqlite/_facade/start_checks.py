"""Prepare a redirected path before the application starts, or refuse to start.

    at the path                     the cluster is empty            the cluster has tables
    a file with tables              error: load it                  error: move it away
    a file without tables           it becomes the placeholder      error: move it away
    the placeholder, even a part    start                           start
    nothing, after a deletion       start                           error: choose the data
    nothing, on a new machine       start without a file            create the placeholder

It is also an error if a missing placeholder could not be created, now or later.
"""

import os
import tempfile
from collections.abc import Callable
from contextlib import suppress

from pyrqlite._facade import placeholder_file
from pyrqlite._runtime.shell import shell_quote
from pyrqlite.errors import OperationalError


def check_file(path: str, url: str, is_filled: Callable[[], bool]) -> None:
    """Raise OperationalError if the application must not start.

    `is_filled` returns whether the cluster has tables. It is called only if the answer matters.
    """
    from pyrqlite.admin._import.standalone_file import has_tables

    if placeholder_file.is_cut_off(path):
        placeholder_file.make_placeholder(path)

    if placeholder_file.may_have_data(path):
        # Moving the file away, as the messages advise, must not count as a deletion.
        placeholder_file.forget_placeholder(path)
        if is_filled():
            raise OperationalError(
                f"{path} has data of its own, which the application would not see, and which tools "
                "such as cp would back up instead of the cluster's data. If you have imported it, "
                "move it away, with its -wal or -journal file. To restore it, run `pyrqlite backup`, "
                "and then this command, which discards every table in the cluster, before you move "
                f"the file: pyrqlite load {shell_quote(url)} {shell_quote(path)}"
            )
        if has_tables(path):
            raise OperationalError(
                f"{path} has data, but the cluster is empty. The file must be imported, and then "
                f"moved away. Load the file first: pyrqlite load {shell_quote(url)} "
                f"{shell_quote(path)}"
            )
    elif placeholder_file.was_deleted(path) and is_filled():
        raise OperationalError(placeholder_file.deletion_message(path))
    elif placeholder_file.has_content(path):
        return

    try:
        _try_to_write(path)
    except OSError as error:
        raise _cannot_create(path, error.strerror) from error


def prepare_file(path: str, is_filled: bool) -> None:
    """Create the placeholder if the file should exist. Call `check_file` first."""
    if placeholder_file.may_have_data(path):
        # The file has no tables. If it stayed, a copy of it would pass for a backup.
        os.truncate(path, 0)
    elif not is_filled and not placeholder_file.has_content(path):
        placeholder_file.forget_placeholder(path)
        return

    with suppress(OSError):  # reported below
        os.makedirs(os.path.dirname(path), exist_ok=True)
    placeholder_file.make_placeholder(path)
    if not placeholder_file.has_content(path):
        raise _cannot_create(path, "the write has failed")


def _try_to_write(path: str) -> None:
    """Raise OSError unless the file can be written, without creating it or its folders."""
    if os.path.exists(path):
        open(path, "ab").close()
        return

    folder = os.path.dirname(path)
    while not os.path.exists(folder) and folder != os.path.dirname(folder):
        folder = os.path.dirname(folder)
    tempfile.TemporaryFile(dir=folder).close()


def _cannot_create(path: str, reason: str | None) -> OperationalError:
    return OperationalError(
        f"cannot create the placeholder {path} ({reason}). An application that finds no file may "
        "repeat its setup, and drop its tables. Make the directory writable for this user, or put "
        "a placeholder from another machine at that path"
    )
