"""A pytest plugin that provides a cluster of real rqlited processes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from pyrqlite.local_cluster import LocalCluster

__all__ = ["rqlite_cluster"]


@pytest.fixture
def rqlite_cluster() -> Iterator[LocalCluster]:
    """Start an empty three-node cluster, or skip the test if rqlited is not installed."""
    # Import lazily, because pytest loads this plugin even when the fixture is not used.
    from pyrqlite.local_cluster import LocalCluster, find_rqlited, how_to_install

    if find_rqlited() is None:
        pytest.skip(f"rqlited was not found on PATH. Install it: {how_to_install()}")
    with LocalCluster() as cluster:
        yield cluster
