"""The Django tutorial's site, with its documented settings, keeps serving as leaders are killed."""

import re
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite.local_cluster import LocalCluster
from tests.support.pages import Reader, reader, track
from tests.support.rqlited import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.cluster,
    pytest.mark.skipif(sys.platform == "win32", reason="the page's commands are for a POSIX shell"),
]

CLIENTS = 4
KILLS = 5


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Reader]:
    """Follow the tutorial up to the step that kills the leader."""
    pytest.importorskip("django")
    with reader(tmp_path) as follower:
        for step in track("Start a Django site"):
            if "kill the leader" in step.before.lower():
                break
            follower.follow(step)
        yield follower


def visit(port: int, pages: list[tuple[str, int]], stop: threading.Event) -> None:
    """Load pages and record each guest name and status. All clients use the same guest names."""
    while not stop.is_set():
        name = f"new{len(pages)}" if len(pages) % 2 else "bob"
        with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            connection.request("GET", f"/hello/{name}")
            response = connection.getresponse()
            response.read()
        pages.append((name, response.status))


def kill_leader(cluster: LocalCluster, served: list[list[tuple[str, int]]]) -> None:
    """Kill the leader, wait until each client is served again, and start the node again."""
    wait_until(lambda: cluster.leader is not None, what="a leader")
    leader = cluster.leader
    assert leader is not None
    leader.kill()
    wait_for_pages(served)
    leader.start()
    wait_until(lambda: sum(node.reachable for node in cluster.describe()) == 3, what="three nodes")
    wait_for_pages(served)


def wait_for_pages(served: list[list[tuple[str, int]]]) -> None:
    before = [len(pages) for pages in served]
    wait_until(
        lambda: all(len(pages) >= count + 5 for pages, count in zip(served, before, strict=True)),
        what="pages for each client",
        seconds=60,
    )


def test_killed_leaders_fail_no_page(site: Reader) -> None:
    assert site.cluster is not None
    port, stop = int(site.ports["8000"]), threading.Event()
    served: list[list[tuple[str, int]]] = [[] for _ in range(CLIENTS)]
    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = [pool.submit(visit, port, pages, stop) for pages in served]
        try:
            wait_for_pages(served)
            for _ in range(KILLS):
                kill_leader(site.cluster, served)
        finally:
            stop.set()
            for client in clients:
                client.result()
    everything = [page for pages in served for page in pages]
    log = (site.folder / f"server-{port}.log").read_text()
    assert {status for _, status in everything} == {200}, re.findall(r"(?m)^\S+Error: .*", log)
    with closing(pyrqlite.connect(site.cluster.url, level="strong")) as connection:
        visits = connection.execute("SELECT name, visits FROM guests_guest WHERE name != 'ann'")
        assert dict(visits.fetchall()) == Counter(name for name, _ in everything)
