"""Run a `System` in a child process, using the driver from a given checkout.

The child imports this module before it knows which checkout to use, so module-level imports must
not load pyrqlite.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from multiprocessing import get_context
from multiprocessing.managers import BaseManager
from pathlib import Path
from typing import Any


def import_driver(tree: Path) -> None:
    """Import pyrqlite from the checkout at `tree`. Call this first in a new process."""
    sys.path.insert(0, str(tree))
    import pyrqlite

    sys.path.remove(str(tree))  # its benchmarks and tests must not replace ours
    assert Path(pyrqlite.__file__).is_relative_to(tree), "another driver was imported too early"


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
