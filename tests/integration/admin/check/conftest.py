from collections.abc import Iterator

import pytest

from tests.integration.admin.staged import Stage


@pytest.fixture
def stage() -> Iterator[Stage]:
    """A simulated cluster with no nodes yet."""
    with Stage() as stage:
        yield stage


@pytest.fixture
def healthy_cluster(stage: Stage) -> Stage:
    """A simulated cluster of three healthy nodes."""
    for _ in range(3):
        stage.add(fk=True, fsync="off")
    return stage
