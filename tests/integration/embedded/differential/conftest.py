"""Server fixtures for every profile. Each worker starts its servers on demand."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.embedded.differential.perform import Targets


@pytest.fixture(scope="session")
def embedded_targets(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Targets]:
    with Targets(tmp_path_factory.mktemp("embedded")) as targets:
        yield targets


@pytest.fixture(scope="session")
def rqlited(tmp_path_factory: pytest.TempPathFactory, rqlited_binary: Path) -> Iterator[Targets]:
    with Targets(tmp_path_factory.mktemp("rqlited"), rqlited_binary) as targets:
        yield targets
