"""Machines as network namespaces, each with a firewall. A machine is named by its address."""

import shutil
import subprocess
from collections.abc import Iterable

# This process and the load balancer.
HUB = "10.0.0.10"
# When the first process in these namespaces ends, Linux ends all others and removes the network.
UNSHARE = ("unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child")


def find_obstacle() -> str | None:
    """Return the reason why network namespaces are unavailable, or None if they work."""
    if missing := [name for name in ("ip", "ss", "iptables", "unshare") if not shutil.which(name)]:
        return f"these programs are not on the PATH: {', '.join(missing)}"
    script = "ip link add hub type bridge && iptables -A INPUT -j DROP"
    tried = subprocess.run([*UNSHARE, "sh", "-c", script], capture_output=True, text=True)
    return f"no network namespace with a firewall: {tried.stderr}" if tried.returncode else None


def command_prefix(machine: str) -> list[str]:
    """Return the prefix that runs a command on `machine`."""
    return [] if machine == HUB else ["ip", "netns", "exec", machine]


def _run(machine: str, command: str) -> str:
    return subprocess.check_output([*command_prefix(machine), *command.split()], text=True)


def create(machines: Iterable[str]) -> None:
    """Connect the machines with a bridge. Requires private network and mount namespaces."""
    _run(HUB, "mount -t tmpfs none /run")
    _run(HUB, "ip link set lo up")
    _run(HUB, "ip link add hub up type bridge")
    _run(HUB, f"ip address add {HUB}/24 dev hub")
    for number, machine in enumerate(machines):
        _run(HUB, f"ip netns add {machine}")
        _run(
            HUB, f"ip link add port{number} up master hub type veth peer name eth0 netns {machine}"
        )
        _run(machine, f"ip address add {machine}/24 dev eth0")
        _run(machine, "ip link set eth0 up")
        _run(machine, "ip link set lo up")


def cut(machine: str, others: Iterable[str]) -> None:
    """Drop all packets between `machine` and `others`.

    Packets are dropped on arrival, so senders get no error.
    """
    for other in others:
        _run(machine, f"iptables -A INPUT -s {other} -j DROP")
        _run(other, f"iptables -A INPUT -s {machine} -j DROP")


def forget_connections(machine: str, port: int) -> None:
    """Drop the packets of the open connections from a machine to a port. New connections work."""
    for line in _run(machine, f"ss -Htn state established dport = :{port}").splitlines():
        (_, own_port), (peer, _) = (end.split(":") for end in line.split()[2:4])
        _run(peer, f"iptables -A INPUT -p tcp -s {machine} --sport {own_port} -j DROP")
        _run(machine, f"iptables -A INPUT -p tcp -s {peer} --dport {own_port} -j DROP")


def hide(machine: str, others: Iterable[str]) -> None:
    """Permanently drop packets from `others` to `machine`. `heal` does not undo this."""
    _run(machine, f"iptables -t mangle -A INPUT -s {','.join(others)} -j DROP")


def heal(machines: Iterable[str]) -> None:
    """Undo `cut` and `forget_connections`."""
    for machine in (HUB, *machines):
        _run(machine, "iptables -F")
