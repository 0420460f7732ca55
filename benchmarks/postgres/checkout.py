"""Choose the checkout from which a child process imports the driver."""

import sys
from importlib import import_module
from pathlib import Path


def import_driver(tree: Path, *packages: str) -> None:
    """Import pyrqlite and `packages` from the checkout at `tree`. Call this first in a new process."""
    sys.path.insert(0, str(tree))
    modules = [import_module(name) for name in ("pyrqlite", *packages)]
    sys.path.remove(str(tree))  # its benchmarks and tests must not replace ours

    for module in modules:
        assert Path(module.__file__).is_relative_to(tree), "another driver was imported too early"
