"""A process that sends a request every few minutes waits for a silent node only once.

A sync and an asyncio client meet each fault together.
"""

import json
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._cluster.silent_nodes import has_silent_member
from tests import ROOT
from tests.cluster.secured.quiet_client import Report
from tests.support.rqlited import NodeOptions, running_cluster
from tests.support.secured import SecuredCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

MODES = ("sync", "asyncio")


class Clients:
    def __init__(self, processes: list[subprocess.Popen[str]]) -> None:
        self._processes = processes
        self.writes = 0

    def run(self, job: str, times: int) -> list[list[Report]]:
        """Let each client pause and then "read" or "write", and return each client's reports."""
        for process in self._processes:
            assert process.stdin is not None
            print(f"{job}\n" * times, end="", file=process.stdin, flush=True)
        if job == "write":
            self.writes += times

        reports = []
        for process in self._processes:
            assert process.stdout is not None
            reports.append([json.loads(process.stdout.readline()) for _ in range(times)])
        return reports


@contextmanager
def quiet_clients(url: str) -> Iterator[Clients]:
    """Yield clients that know the cluster. Afterwards, each write must be stored once."""
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE visit (id INTEGER PRIMARY KEY, client TEXT)")

        with ExitStack() as stack:
            processes = []
            for mode in MODES:
                process = subprocess.Popen(
                    [sys.executable, "-m", "tests.cluster.secured.quiet_client", url, mode],
                    cwd=ROOT,
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    text=True,
                )
                processes.append(stack.enter_context(process))

            clients = Clients(processes)
            clients.run("write", 2)
            yield clients

        query = "SELECT client, count(*) FROM visit GROUP BY client"
        counts = connection.execute(query, level="strong").fetchall()
        assert dict(counts) == dict.fromkeys(MODES, clients.writes)


def jobs_that_waited(reports: list[Report]) -> int:
    return sum(report["waits"] > 0 for report in reports)


def test_healthy_cluster(cluster: SecuredCluster) -> None:
    leader = cluster.leader().url

    with quiet_clients(cluster.url()) as clients:
        for reports in clients.run("read", 10):
            probes = [report["probes"] + report["background_probes"] for report in reports]
            # Every tenth refresh asks all nodes. On a busy machine, so does a slow one.
            assert 7 <= probes.count([f"{leader} /status"]) <= 9


@pytest.mark.parametrize("route", ["all", "follower"])
def test_silent_follower(cluster: SecuredCluster, route: str) -> None:
    leader = cluster.leader()
    url = cluster.url(route)
    silent = cluster.followers_first()[1]

    with quiet_clients(url) as clients:
        silent.suspend()
        for reports in clients.run("write", 1):
            assert jobs_that_waited(reports) == 1

        for reports in clients.run("write", 10):
            assert jobs_that_waited(reports) <= 2
            assert all(f"{leader.url} /nodes" in each["background_probes"] for each in reports)

        # The new leader needs the vote of the node that has returned.
        silent.resume()
        cluster.wait_ready()
        clients.run("write", 2)
        leader.suspend()
        cluster.leader()
        clients.run("write", 3)

        for reports in clients.run("write", 10):
            assert jobs_that_waited(reports) <= 2


def test_reads_from_any_node_avoid_a_silent_one(cluster: SecuredCluster) -> None:
    silent = cluster.followers()[0]

    with quiet_clients(f"{cluster.url()}&level=none&read_from=round_robin") as clients:
        silent.suspend()
        clients.run("read", 3)

        for reports in clients.run("read", 10):
            requests = [request for report in reports for request in report["requests"]]
            assert requests
            assert f"{silent.url} /db/query" not in requests
            assert jobs_that_waited(reports) <= 2


@pytest.mark.parametrize("seed", ["leader", "follower"])
def test_silent_advertised_addresses(rqlited_binary: Path, tmp_path: Path, seed: str) -> None:
    """As behind Docker, the client can reach only the address in its URL."""
    with ExitStack() as stack:
        flags: dict[int, tuple[str, ...]] = {}
        for number in range(3):
            listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            flags[number] = ("-http-adv-addr", f"127.0.0.1:{listener.getsockname()[1]}")
        options = NodeOptions(foreign_keys=True, raft_timeout="2s")
        cluster = stack.enter_context(
            running_cluster(rqlited_binary, tmp_path, 3, options, per_node=flags)
        )
        node = cluster.leader() if seed == "leader" else cluster.followers()[0]

        with quiet_clients(node.url) as clients:
            for reports in clients.run("write", 10):
                assert jobs_that_waited(reports) <= 1


def test_rqlited_distinguishes_a_silent_member(cluster: SecuredCluster) -> None:
    """The driver depends on the wording of rqlite's error."""
    follower = cluster.followers()[0]

    assert not lists_silent_member(cluster)
    follower.suspend()
    assert lists_silent_member(cluster)
    follower.kill()
    assert not lists_silent_member(cluster)


def lists_silent_member(cluster: SecuredCluster) -> bool:
    with closing(pyrqlite.connect(cluster.url(user="admin"))) as connection:
        return has_silent_member(connection.admin.nodes(wait=1))
