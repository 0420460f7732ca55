"""Choose the checkout from which a child process imports the driver."""

import sys
from pathlib import Path


def import_driver(tree: Path) -> None:
    """Import pyrqlite from the checkout at `tree`. Call this first in a new process."""
    sys.path.insert(0, str(tree))
    import pyrqlite

    sys.path.remove(str(tree))  # its benchmarks and tests must not replace ours
    assert Path(pyrqlite.__file__).is_relative_to(tree), "another driver was imported too early"
