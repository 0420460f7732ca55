"""Simulated machines. The option needs Linux."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.run.single_instance.machines import Machines

collect_ignore_glob = [] if sys.platform == "linux" else ["test_*.py"]


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    with Machines(tmp_path) as started:
        yield started
