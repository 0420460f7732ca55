"""Servers for the recipes that do not stop or replace nodes."""

import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import cache
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._cli import main
from tests.support.awkward_database import create_awkward_database
from tests.support.rqlited import NodeOptions, RqlitedCluster, running_cluster
from tests.support.servers import Start, own_server, reset_server, starter

_ON_THREE_NODES = [pytest.mark.slow, pytest.mark.cluster]
start_for_package = pytest.fixture(starter, name="start_for_package", scope="package")


@pytest.fixture(autouse=True)
def working_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if sys.platform == "win32":
        pytest.skip("the pages' commands are for a POSIX shell")
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="package")
def shared_cluster(start_for_package: Start) -> Callable[[bool], RqlitedCluster]:
    """A function that returns three nodes with or without `-fk`, and starts them only once."""

    @cache
    def start(foreign_keys: bool) -> RqlitedCluster:
        options = NodeOptions(foreign_keys=foreign_keys, raft_timeout="2s")
        return start_for_package(running_cluster, "recipes", 3, options)

    return start


@pytest.fixture(
    params=[
        "embedded",
        pytest.param("with -fk", marks=_ON_THREE_NODES),
        pytest.param("without -fk", marks=_ON_THREE_NODES),
    ]
)
def empty_nodes(request: pytest.FixtureRequest) -> Iterator[list[str]]:
    """The URLs of an empty cluster's nodes, beginning with the leader."""
    if request.param == "embedded":
        with own_server("embedded", fk=True) as [server]:
            yield [server.url]
        return

    cluster = request.getfixturevalue("shared_cluster")(request.param == "with -fk")
    reset_server(cluster.leader().url)
    yield [node.url for node in (cluster.leader(), *cluster.followers())]


@pytest.fixture
def original(tmp_path: Path) -> Path:
    """The awkward database, in a file that no recipe names."""
    return create_awkward_database(tmp_path / "original.db")


@pytest.fixture
def nodes(empty_nodes: list[str], original: Path) -> list[str]:
    """Like `empty_nodes`, but in use: with the awkward database, tracking and pinned triggers."""
    assert main(["load", empty_nodes[0], str(original)]) == 0

    with closing(pyrqlite.connect(empty_nodes[0], autocommit=True)) as connection:
        connection.admin.track()
        connection.execute("UPDATE customer SET name = name WHERE id = -1")
    return empty_nodes


@pytest.fixture
def postgresql_url() -> Iterator[str]:
    pytest.importorskip("psycopg")
    server = pytest.importorskip("benchmarks.postgres.server")
    programs = server.find_programs()
    if programs is None:
        pytest.skip("PostgreSQL is not installed")

    with server.postgres(programs) as url:
        yield url
