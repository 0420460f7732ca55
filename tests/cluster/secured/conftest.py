"""A private secured cluster for each test."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.secured import SecuredCluster, running_secured_cluster


@pytest.fixture(params=["tls-fk", "mtls-no-fk"])
def cluster(
    request: pytest.FixtureRequest, rqlited_binary: Path, tmp_path: Path
) -> Iterator[SecuredCluster]:
    """The guides' cluster, and then a cluster that requires client certificates and has no `-fk`."""
    with running_secured_cluster(
        rqlited_binary,
        tmp_path,
        foreign_keys=request.param == "tls-fk",
        client_certificates=request.param == "mtls-no-fk",
    ) as started:
        yield started
