"""Run a `System` in a child process, using the driver from a given checkout.

The child imports this module before it knows which checkout to use, so module-level imports must
not load pyrqlite.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from multiprocessing import get_context
from multiprocessing.managers import BaseManager
from pathlib import Path
from typing import Any

from benchmarks.postgres.checkout import import_driver


def _make_system(url: str, tree: Path) -> object:
    import_driver(tree)
    from benchmarks.postgres.system import System

    return System(url)


class _Manager(BaseManager):
    """Hosts a `System` in a child process."""


_Manager.register("System", _make_system)


@contextmanager
def running_system(url: str, tree: Path) -> Iterator[Any]:
    """Yield a proxy with the methods of the `System` for this URL."""
    with _Manager(ctx=get_context("spawn")) as manager:
        yield manager.System(url, tree.resolve())
