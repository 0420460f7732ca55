"""The interface through which the command line shows the progress of a comparison."""

from contextlib import AbstractContextManager, nullcontext
from typing import Protocol

from pyrqlite.admin._backup.file_access import Progress


class Step(Protocol):
    """Shows `title` for the duration of a `with` block, which gets a `(done, total)` callback."""

    def __call__(self, title: str, unit: str = "B") -> AbstractContextManager[Progress]: ...


def silent_step(title: str, unit: str = "B") -> AbstractContextManager[Progress]:
    """Show nothing."""
    return nullcontext(lambda done, total: None)
