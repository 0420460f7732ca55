"""Machines as network namespaces, each with a firewall. A machine is named by its address."""

import os
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

from tests.support.rqlited import NodeOptions, RqlitedCluster, RqlitedNode

HUB = "10.0.0.10"  # this process, and any load balancer
NODES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
PORT = 4001
# When the first process in these namespaces ends, Linux ends all others and removes the network.
UNSHARE = ("unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child")


def find_obstacle() -> str | None:
    """Return the reason why network namespaces are unavailable, or None if they work."""
    if missing := [name for name in ("ip", "ss", "iptables", "unshare") if not shutil.which(name)]:
        return f"these programs are not on the PATH: {', '.join(missing)}"
    script = "ip link add hub type bridge && iptables -A INPUT -j DROP"
    tried = subprocess.run([*UNSHARE, "sh", "-c", script], capture_output=True, text=True)
    return f"no network namespace with a firewall: {tried.stderr}" if tried.returncode else None


def enter(machines: Iterable[str]) -> None:
    """Restart this program in new namespaces, and there connect the machines with a bridge."""
    if os.getpid() != 1 or "IN_OWN_NAMESPACES" not in os.environ:
        # On KeyboardInterrupt, `call` kills `unshare`, which would ignore a milder signal.
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        command = [*UNSHARE, sys.executable, "-u", *sys.orig_argv[1:]]
        sys.exit(subprocess.call(command, env=os.environ | {"IN_OWN_NAMESPACES": "1"}))

    run(HUB, "mount -t tmpfs none /run")
    run(HUB, "ip link set lo up")
    run(HUB, "ip link add hub up type bridge")
    run(HUB, f"ip address add {HUB}/24 dev hub")
    for number, machine in enumerate(machines):
        run(HUB, f"ip netns add {machine}")
        run(HUB, f"ip link add port{number} up master hub type veth peer name eth0 netns {machine}")
        run(machine, f"ip address add {machine}/24 dev eth0")
        run(machine, "ip link set eth0 up")
        run(machine, "ip link set lo up")


def command_on(machine: str, *command: object) -> list[object]:
    """Return the arguments that run a command on `machine`."""
    return list(command) if machine == HUB else ["ip", "netns", "exec", machine, *command]


def run(machine: str, command: str) -> str:
    return subprocess.check_output(command_on(machine, *command.split()), text=True)


def start_nodes(binary: Path, folder: Path, options: NodeOptions) -> RqlitedCluster:
    """Start rqlited on each of `NODES`, and wait until the cluster is ready."""
    join = [f"{machine}:4002" for machine in NODES]
    nodes = []
    for machine in NODES:
        script = folder / f"rqlited-{machine}"
        script.write_text(f'#!/bin/sh\nexec {shlex.join(command_on(machine, str(binary)))} "$@"\n')
        script.chmod(0o700)

        node = RqlitedNode(script, folder / machine, options, join=join, host=machine)
        node.bootstrap_expect = len(NODES)
        node.http_port, node.raft_port = PORT, 4002
        node.spawn()
        nodes.append(node)

    cluster = RqlitedCluster(nodes)
    cluster.wait_ready(180)
    return cluster


def drop(senders: Sequence[str], receivers: Sequence[str]) -> None:
    """Drop packets in one direction. They are dropped on arrival, so the senders get no error."""
    for machine in receivers:
        run(machine, f"iptables -A INPUT -s {','.join(senders)} -j DROP")


def cut(ones: Sequence[str], others: Sequence[str]) -> None:
    drop(ones, others)
    drop(others, ones)


def forget_connections(machine: str) -> None:
    """Drop the packets of a machine's open connections to the database. New connections work."""
    for line in run(machine, f"ss -Htn state established dport = :{PORT}").splitlines():
        (_, own_port), (peer, _) = (end.split(":") for end in line.split()[2:4])
        run(peer, f"iptables -A INPUT -p tcp -s {machine} --sport {own_port} -j DROP")
        run(machine, f"iptables -A INPUT -p tcp -s {peer} --dport {own_port} -j DROP")


def hide(machine: str, others: Iterable[str]) -> None:
    """Permanently drop packets from `others` to `machine`. `heal` does not undo this."""
    run(machine, f"iptables -t mangle -A INPUT -s {','.join(others)} -j DROP")


def heal(machines: Iterable[str]) -> None:
    """Undo `drop`, `cut` and `forget_connections`."""
    for machine in (HUB, *machines):
        run(machine, "iptables -F")
