"""Servers for the runners that cannot use pytest's fixtures, such as the model checker."""

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from pyrqlite.local_cluster import find_rqlited
from tests.support.rqlited import NodeOptions, running_cluster

SERVERS = ("embedded", "rqlited", "cluster")


def require_rqlited() -> Path:
    """Return the path to rqlited, or exit with advice."""
    return find_rqlited() or sys.exit("rqlited was not found: put it on PATH, or set RQLITED_PATH")


@contextmanager
def own_server(kind: str, *, fk: bool = False, parent: str | None = None) -> Iterator[Sequence]:
    """Start one of `SERVERS`, and yield its nodes. rqlited's data is in a folder below `parent`."""
    if kind == "embedded":
        from rqlite_embedded import EmbeddedServer, Options  # an extra that some runners lack

        with EmbeddedServer(None, Options(fk=fk)) as server:
            yield [server]
        return

    size = {"rqlited": 1, "cluster": 3}[kind]
    options = NodeOptions(foreign_keys=fk)
    with (
        TemporaryDirectory(dir=parent) as folder,
        running_cluster(require_rqlited(), Path(folder), size, options) as cluster,
    ):
        yield cluster.nodes
