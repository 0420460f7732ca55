"""Inject each fault until it takes effect, and write the history to history.pickle.

Arguments: the rqlited binary, an output directory, and optionally --fk or --broken. The program
runs in namespaces of its own, so that all processes and firewall rules are removed on exit.
"""

import multiprocessing
import pickle
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import pyrqlite
from tests.cluster.failover import machines
from tests.cluster.failover.firewall import client
from tests.cluster.failover.firewall.workload import SCHEMA
from tests.cluster.failover.machines import NODES, command_on, cut, drop
from tests.support.node_contents import differing_tables, rows, wait_for_replication
from tests.support.rqlited import NodeOptions, RqlitedCluster, wait_until

BUSY, OTHER = "10.0.0.21", "10.0.0.22"  # the clients
MACHINES = (*NODES, BUSY, OTHER)
THREADS = 12  # the busy client runs this many threads and this many tasks
DEADLINE_SECONDS = 180
_SPAWN = multiprocessing.get_context("spawn")


class Client:
    """A `client.py` subprocess and the events it has reported."""

    def __init__(self, url: str, machine: str, workers: int, is_broken: bool) -> None:
        self.events, self.calls = Counter[str](), list[object]()
        self._queue, self._stop = _SPAWN.SimpleQueue(), _SPAWN.Event()
        arguments = (url, machine, workers, is_broken, self._queue, self._stop)
        self._process = _SPAWN.Process(target=client.run, args=arguments, daemon=True)
        self._process.start()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        for event, call in iter(self._queue.get, None):
            self.events[event] += 1
            if call:
                self.calls.append(call)

    def wait(self, more: int, *events: str) -> None:
        """Wait for `more` additional occurrences of each event."""
        goals = {event: self.events[event] + more for event in events}

        def is_reached() -> bool:
            assert self._process.is_alive(), "a client has crashed"
            return all(self.events[event] >= goal for event, goal in goals.items())

        wait_until(is_reached, what=f"{more} more of {events}", seconds=DEADLINE_SECONDS)

    def wait_for_commits(self) -> None:
        self.wait(3, "transfer", "lists", "append", "read")

    def stop(self) -> None:
        self._stop.set()
        self._process.join(DEADLINE_SECONDS)
        assert self._process.exitcode == 0
        self._queue.put(None)
        self._reader.join()


class Faults:
    """Network faults. Each method takes the addresses of the leader and the followers."""

    def __init__(self, cluster: RqlitedCluster, busy: Client, other: Client) -> None:
        self.cluster, self.busy, self.other = cluster, busy, other

    def run(self, *, only_resets: bool) -> None:
        partitions = [
            self.deaf_leader,
            self.mute_leader,
            self.bridge,
            self.minority,
            self.no_responses,
        ]
        self._heal()
        for fault in [self.resets, *([] if only_resets else partitions)]:
            print(fault.__name__, flush=True)
            leader = self._leader()
            fault([leader], [node for node in NODES if node != leader])
            self._heal()

    def resets(self, leader: list[str], followers: list[str]) -> None:
        """Reset active connections until enough group commits have lost their responses."""
        events = self.busy.events

        def reset() -> bool:
            self.busy.wait(1, "append")
            subprocess.run(command_on(BUSY, "ss", "--tcp", "--kill"), capture_output=True)
            return min(events["lost group of threads"], events["lost group of tasks"]) >= 8

        wait_until(reset, what="groups lose responses", seconds=DEADLINE_SECONDS)

    def no_responses(self, leader: list[str], followers: list[str]) -> None:
        """Drop all responses to the busy client until the driver gives up."""
        drop(NODES, [BUSY])
        self.busy.wait(4 * THREADS, "gave up")  # twice for each thread and task, on average

    def deaf_leader(self, leader: list[str], followers: list[str]) -> None:
        drop(followers, leader)
        self._wait_for_leader(followers)
        self.busy.wait_for_commits()

    def mute_leader(self, leader: list[str], followers: list[str]) -> None:
        """Drop the leader's outgoing packets, both to nodes and to clients."""
        drop(leader, [*followers, BUSY, OTHER])
        self._wait_for_leader(followers)
        self.busy.wait_for_commits()

    def bridge(self, leader: list[str], followers: list[str]) -> None:
        """Only one follower reaches both other nodes."""
        cut(leader, followers[:1])
        node = self.cluster.nodes[NODES.index(followers[0])]
        wait_until(
            lambda: not node.status("store.leader", DEADLINE_SECONDS)["addr"].startswith(leader[0]),
            what="the follower misses its leader",
        )
        self.busy.wait_for_commits()

    def minority(self, leader: list[str], followers: list[str]) -> None:
        """Isolate the busy client with the old leader while the other client commits."""
        cut([*leader, BUSY], [*followers, OTHER])
        self._wait_for_leader(followers)
        self.other.wait_for_commits()

    def _leader(self) -> str:
        return self.cluster.leader(DEADLINE_SECONDS).host

    def _wait_for_leader(self, among: list[str]) -> None:
        wait_until(lambda: self._leader() in among, what="a new leader", seconds=DEADLINE_SECONDS)

    def _heal(self) -> None:
        machines.heal(MACHINES)
        self.cluster.wait_ready(DEADLINE_SECONDS)
        self.busy.wait(3, "group of threads", "group of tasks")
        self.other.wait_for_commits()


def main(binary: Path, folder: Path, flags: Sequence[str]) -> None:
    machines.enter(MACHINES)
    options = NodeOptions(foreign_keys="--fk" in flags, raft_timeout="1s")
    cluster = machines.start_nodes(binary, folder, options)
    url = "http://" + ",".join(cluster.hosts)
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(SCHEMA)
    is_broken = "--broken" in flags
    busy, other = Client(url, BUSY, THREADS, is_broken), Client(url, OTHER, 2, is_broken)
    Faults(cluster, busy, other).run(only_resets=is_broken)
    other.stop()
    busy.stop()
    print(busy.events + other.events)
    wait_for_replication(cluster)
    assert not differing_tables(cluster)
    names = ("list", "item", "account", "ledger")
    tables = {name: rows(cluster.nodes[0], f"SELECT * FROM {name}") for name in names}
    (folder / "history.pickle").write_bytes(pickle.dumps([busy.calls + other.calls, tables]))


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3:])
