"""Takeovers when a machine dies, freezes or is cut off, and faults that must not cause one."""

import json
import os
import signal
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import apsw.sqlite_extra
import pytest

import pyrqlite
from pyrqlite._cli import main
from tests.integration.run.single_instance.machines import (
    PAUSED,
    RESUMED,
    STARTED,
    WAITING,
    Machine,
    Machines,
)
from tests.support.proxy import Wire
from tests.support.rqlited import NodeOptions, User, wait_until
from tests.support.secured import SecuredCluster, running_secured_cluster
from tests.support.servers import ClusterFactory

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

# This many heartbeats take longer than a lease lasts without them.
HEARTBEATS = 8
WRITER = f"""
import sqlite3, sys

connection = sqlite3.connect("app.db", isolation_level=None)
connection.execute("CREATE TABLE IF NOT EXISTS t (a)")
print("{STARTED} a connection", flush=True)
try:
    connection.execute("INSERT INTO t VALUES (?)", [input()])
except sqlite3.OperationalError as error:
    print("rejected:", error, flush=True)
input()
"""


@pytest.fixture
def cluster(rqlited_binary: Path, tmp_path: Path) -> Iterator[SecuredCluster]:
    with running_secured_cluster(rqlited_binary, tmp_path) as started:
        yield started


def assert_no_restart(url: str, holder: Machine, waiter: Machine, heartbeats: int) -> None:
    """Wait for further heartbeats, and assert that the first instance is still the only one."""
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:

        def beats() -> int:
            assert holder.poll() is None, holder.output
            return int(connection.execute("SELECT beats FROM _pyrqlite_instance").fetchall()[0][0])

        target = beats() + 2 * heartbeats
        wait_until(lambda: beats() >= target, what="further heartbeats", seconds=120)

    assert STARTED not in waiter.output


def test_simultaneous_first_start(cluster: SecuredCluster, machines: Machines) -> None:
    started = [machines.start(cluster.url()) for _ in range(8)]

    for machine in started:
        wait_until(
            lambda: STARTED in machine.output or WAITING in machine.output,  # noqa: B023
            what="each command runs or waits",
            seconds=90,
        )
    assert sum(STARTED in machine.output for machine in started) == 1


def test_machine_dies_together_with_the_leader(cluster: SecuredCluster, machines: Machines) -> None:
    holder, waiter = machines.start_pair(cluster.url())

    cluster.leader().suspend()
    holder.die()

    waiter.wait_for(f"{STARTED} a file: True")


def test_machine_is_cut_off(cluster_factory: ClusterFactory, machines: Machines) -> None:
    cluster = cluster_factory(3, NodeOptions(raft_timeout="1s"))

    with ExitStack() as stack:
        wires = [stack.enter_context(Wire(node.http_port)) for node in cluster.nodes]
        url = f"http://{','.join(wire.address for wire in wires)}/?discovery=false"
        holder, waiter = machines.start_pair(url, cluster.leader().url)

        for wire in wires:
            wire.cut()

        waiter.wait_for(STARTED)
        assert PAUSED in holder.output
        assert holder.wait(120) == os.EX_TEMPFAIL


def test_thawed_machine_cannot_write(cluster: SecuredCluster, machines: Machines) -> None:
    holder = machines.start(cluster.url(), sys.executable, "-c", WRITER)
    holder.wait_for(STARTED)
    waiter = machines.start(cluster.url())
    waiter.wait_for(WAITING)

    command, guard, *application = holder.processes()
    for process in holder.processes():
        os.kill(process, signal.SIGSTOP)
    waiter.wait_for(STARTED)

    # The application wakes before its supervisors.
    for process in application:
        os.kill(process, signal.SIGCONT)
    print("late", file=holder.stdin, flush=True)
    holder.wait_for("rejected: this instance of the application has lost the lease")

    for process in (guard, command):
        os.kill(process, signal.SIGCONT)
    assert holder.wait(60) == os.EX_TEMPFAIL

    with closing(pyrqlite.connect(cluster.url(), autocommit=True)) as connection:
        assert connection.execute("SELECT a FROM t", level="strong").fetchall() == []
    assert main(["verify", cluster.url(user="admin")]) == 0


def test_quorum_is_lost(cluster: SecuredCluster, machines: Machines) -> None:
    holder, waiter = machines.start_pair(cluster.url())

    for node in cluster.followers():
        node.kill()

    holder.wait_for(PAUSED)
    waiter.wait_for("the cluster is slow or unavailable")

    cluster.revive()
    holder.wait_for(RESUMED)
    assert_no_restart(cluster.url(), holder, waiter, HEARTBEATS)


def test_election_and_rolling_restart(cluster: SecuredCluster, machines: Machines) -> None:
    url = cluster.url()
    holder, waiter = machines.start_pair(url)

    leader = cluster.leader()
    leader.suspend()
    assert_no_restart(url, holder, waiter, HEARTBEATS)
    leader.resume()

    for node in cluster.followers_first():
        cluster.restart_node(node)
    assert_no_restart(url, holder, waiter, HEARTBEATS)


def test_long_transaction(cluster: SecuredCluster, machines: Machines) -> None:
    url = cluster.url()
    holder, waiter = machines.start_pair(url)

    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.execute("BEGIN IMMEDIATE")
        connection.execute("INSERT INTO t VALUES (1)")
        assert_no_restart(url, holder, waiter, HEARTBEATS)
        connection.execute("COMMIT")


def test_slow_write(cluster_factory: ClusterFactory, machines: Machines, tmp_path: Path) -> None:
    """The write ends when a file appears, after the commands have read the lease for a while."""
    flags = ("-extensions-path", apsw.sqlite_extra.path("fileio"))
    cluster = cluster_factory(3, NodeOptions(raft_timeout="3s", extra=flags))
    leader = cluster.leader()
    holder, waiter = machines.start_pair(leader.url)

    end = tmp_path / "end"
    write = (
        f"WITH n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE readfile('{end}') IS NULL)"
        " INSERT INTO t SELECT min(i) FROM n"
    )

    def reads() -> int:
        assert holder.poll() is None, holder.output
        return int(leader.send("GET", "/debug/vars").json["http"]["queries"])

    with ThreadPoolExecutor() as pool:
        target = reads() + 60
        body = json.dumps([write]).encode()
        response = pool.submit(leader.send, "POST", "/db/execute", body, timeout=300)
        try:
            wait_until(lambda: reads() >= target, what="many reads of the lease", seconds=120)
            assert not response.done()
        finally:
            end.write_text("now")

    assert_no_restart(leader.url, holder, waiter, 2)


def test_status_permission_is_not_needed(
    rqlited_binary: Path, tmp_path: Path, machines: Machines
) -> None:
    user = User("writer", "secret", ("query", "execute"))
    (tmp_path / "nodes").mkdir()
    with running_secured_cluster(rqlited_binary, tmp_path / "nodes", more_users=[user]) as cluster:
        machine = machines.start(cluster.url(user="writer"), "true")
        assert machine.wait(60) == 0


def test_wrong_password_is_named(cluster: SecuredCluster, machines: Machines) -> None:
    machine = machines.start(cluster.url().replace("change-me", "wrong"))

    assert machine.wait(60) == 1
    assert "credentials are wrong" in machine.output


def test_wrong_certificate_is_named(cluster: SecuredCluster, machines: Machines) -> None:
    machine = machines.start(cluster.url().partition("?")[0])

    machine.wait_for("certificate")
    assert STARTED not in machine.output
