"""Real rqlited processes for tests: single nodes and clusters on free loopback ports."""

import contextlib
import http.client
import json
import os
import random
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any

from pyrqlite.local_cluster import LocalNode, find_rqlited
from tests.support.plain_http import PlainResponse, basic_authorization, send_once

READY_SECONDS = 30.0
START_ATTEMPTS = 5
# Stay below the kernel's ephemeral port range.
PORTS = range(15000, 32000)


class RqlitedError(Exception):
    """A test node or cluster failed to reach the expected state."""


class PortTaken(RqlitedError):
    """Another process took the chosen port before rqlited could bind it."""


def wait_until[T](
    condition: Callable[[], T | None], *, what: str, seconds: float = READY_SECONDS
) -> T:
    """Poll `condition` until it returns a truthy value, and return that value.

    Raises:
        RqlitedError: The condition was not met within `seconds`.
    """
    deadline = time.monotonic() + seconds
    pause = 0.005
    while True:
        outcome = condition()
        if outcome:
            return outcome
        if time.monotonic() > deadline:
            raise RqlitedError(f"timed out after {seconds:g} s waiting until: {what}")
        time.sleep(pause)
        pause = min(pause * 1.5, 0.1)


def free_port() -> int:
    """Return a currently unused port on 127.0.0.1."""
    for port in random.SystemRandom().sample(PORTS, 200):
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(("127.0.0.1", port))
            return port
    raise RqlitedError("no free port found")


@dataclass(frozen=True)
class User:
    """An entry of rqlited's authentication file."""

    username: str
    password: str
    perms: tuple[str, ...]

    @property
    def authorization(self) -> str:
        """The value of the Authorization header."""
        return basic_authorization(self.username, self.password)


def require_rqlited() -> Path:
    """Return the path to rqlited, or exit with advice."""
    return find_rqlited() or sys.exit("rqlited was not found: put it on PATH, or set RQLITED_PATH")


@cache
def version_of(binary: Path) -> tuple[int, ...]:
    """The version of this rqlited, such as (10, 2, 7)."""
    shown = subprocess.check_output([binary, "-version"], stderr=subprocess.STDOUT, text=True)
    return tuple(map(int, re.findall(r"\d+", shown.split()[1])))


def write_users(users: Sequence[User], directory: Path) -> Path:
    """Write an rqlited authentication file to `directory` and return its path."""
    directory.mkdir(parents=True, exist_ok=True)
    file = directory / "auth.json"
    file.write_text(json.dumps([vars(user) for user in users]), encoding="utf-8")
    return file


@dataclass(frozen=True)
class TLSFiles:
    """The certificate, private key and CA certificate for a node's HTTPS listener, as PEM files."""

    cert: Path
    key: Path
    ca: Path
    verify_client: bool = False

    def client_context(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.ca)
        if self.verify_client:
            context.load_cert_chain(self.cert, self.key)
        return context


@dataclass(frozen=True)
class NodeOptions:
    """Startup options for a test node.

    Args:
        users: Enables authentication. At least one user must have the "all" permission.
        raft_timeout: The heartbeat, election and leader lease timeout. Short for fast startup.
        zone: The value of `TZ`.
        extra: Additional command-line flags.
    """

    foreign_keys: bool = False
    users: tuple[User, ...] = ()
    tls: TLSFiles | None = None
    raft_timeout: str = "100ms"
    zone: str = "UTC"
    extra: tuple[str, ...] = ()

    def flags(self, directory: Path) -> list[str]:
        """Return the command-line flags, writing an authentication file if one is needed."""
        flags = []
        for name in ("heartbeat", "election", "leader-lease"):
            flags += [f"-raft-{name}-timeout", self.raft_timeout]
        if self.foreign_keys:
            flags.append("-fk")
        if self.users:
            flags += ["-auth", str(write_users(self.users, directory))]
        if self.tls:
            flags += ["-http-cert", str(self.tls.cert), "-http-key", str(self.tls.key)]
            if self.tls.verify_client:
                flags += ["-http-verify-client", "-http-ca-cert", str(self.tls.ca)]
        return [*flags, *self.extra]

    @property
    def admin(self) -> User | None:
        """The user that the test helpers authenticate as, or None without authentication."""
        for user in self.users:
            if "all" in user.perms and user.username != "*":
                return user
        if self.users:
            raise ValueError('one of the users needs the permission "all"')
        return None


@dataclass(eq=False)
class RqlitedNode:
    """A `LocalNode` that a test can reconfigure between starts, suspend, and send requests to.

    Its data, log and authentication file are in `directory`.
    """

    binary: Path
    directory: Path
    options: NodeOptions = NodeOptions()
    _: KW_ONLY
    join: Sequence[str] = ()
    bootstrap_expect: int = 0
    host: str = "127.0.0.1"
    http_port: int = 0
    raft_port: int = 0
    advertised: str | None = None  # overrides the Raft address advertised to other nodes
    suspended: bool = False
    _local: LocalNode | None = None

    def __repr__(self) -> str:
        return f"<RqlitedNode {self.url} in {self.directory}>"

    @property
    def url(self) -> str:
        return f"{'https' if self.options.tls else 'http'}://{self.http_address}"

    @property
    def http_address(self) -> str:
        return f"{self.host}:{self.http_port}"

    @property
    def raft_address(self) -> str:
        """The advertised Raft address, which is also the node ID."""
        return self.advertised or self._raft_listener

    @property
    def _raft_listener(self) -> str:
        return f"{self.host}:{self.raft_port}"

    @property
    def running(self) -> bool:
        return self._local is not None and self._local.is_running

    @property
    def pid(self) -> int:
        return self._local._process.pid

    @property
    def log(self) -> str:
        """The node's output so far, including output from before any restarts."""
        return self._local.log_file.read_text(errors="replace") if self._local else ""

    def choose_ports(self) -> None:
        self.http_port, self.raft_port = free_port(), free_port()

    def start(self) -> None:
        """Start on new ports and wait until the HTTP API responds."""
        for _ in range(START_ATTEMPTS):
            self.choose_ports()
            if self._try_start():
                return
            shutil.rmtree(self.directory / "data", ignore_errors=True)
        raise RqlitedError(f"could not bind ports in {START_ATTEMPTS} attempts")

    def spawn(self) -> None:
        """Start the process on the chosen ports, without waiting for it to be ready."""
        # These replace the addresses and the ID that `LocalNode` derives from a port and a number.
        flags = ["-http-addr", self.http_address, "-raft-addr", self._raft_listener]
        flags += ["-raft-adv-addr", self.raft_address, "-node-id", self.raft_address]
        flags += self.options.flags(self.directory)
        join = self.join
        if self.bootstrap_expect:
            flags += ["-bootstrap-expect", str(self.bootstrap_expect)]
            join = join or [self.raft_address]  # the other nodes will report to this one

        self._log_start = len(self.log)
        self.suspended = False
        self._local = LocalNode(self.binary, self.directory, 1, self.http_port, flags)
        self._local._data = self.directory / "data"
        self._local._environment = {**os.environ, "TZ": self.options.zone}
        self._local.start(",".join(join) or None)

    def wait_answering(self) -> None:
        """Wait until the HTTP API responds with any status."""
        wait_until(self._readiness, what=f"{self} responds")

    def wait_ready(self, seconds: float = READY_SECONDS) -> None:
        """Wait until the node knows a leader and serves requests."""
        wait_until(lambda: self._readiness() == 200, what=f"{self} is ready", seconds=seconds)

    def restart(self) -> None:
        """Restart with the same ports and data, and wait until the HTTP API responds."""
        wait_until(self._try_start, what=f"the ports of {self} are free")

    def kill(self) -> None:
        """Send SIGKILL, if the process is running, and wait for it to exit."""
        if self.running:
            self._local.kill()

    def terminate(self) -> None:
        """Send SIGTERM and wait for the process to exit."""
        self.resume()
        self._local._process.terminate()
        self._local._process.wait(READY_SECONDS)

    def suspend(self) -> None:
        """Freeze the process with SIGSTOP. Its ports stay open, but it does not respond."""
        os.kill(self.pid, signal.SIGSTOP)
        # Signals are asynchronous: the node may serve requests until all its threads have stopped.
        os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WNOWAIT)
        self.suspended = True

    def resume(self) -> None:
        os.kill(self.pid, signal.SIGCONT)
        self.suspended = False

    def send(
        self, method: str, target: str, body: bytes | None = None, *, timeout: float = 30.0
    ) -> PlainResponse:
        """Send a request to this node, as the admin user if authentication is enabled."""
        admin = self.options.admin
        headers = {"Authorization": admin.authorization} if admin else {}
        context = self.options.tls.client_context() if self.options.tls else None
        return send_once(self.url, method, target, body, headers, timeout=timeout, context=context)

    def status(self, key: str, timeout: float = 2.0) -> Any:
        """Return the section of /status named by `key`, such as "store.raft"."""
        return self.send("GET", f"/status?key={key}", timeout=timeout).json

    def _try_start(self) -> bool:
        """Start on the chosen ports, and return False if another process has taken one."""
        with contextlib.suppress(PortTaken):
            self.spawn()
            self.wait_answering()
            return True
        return False

    def _readiness(self) -> int | None:
        """Return the status of /readyz, or None if there is no response yet."""
        if not self.running:
            written = self.log[self._log_start :]
            taken = "address already in use" in written or "addresses must differ" in written
            kind = PortTaken if taken else RqlitedError
            raise kind(f"{self} ended; its log:\n{written[-2000:]}")
        with contextlib.suppress(OSError, http.client.HTTPException):
            return self.send("GET", "/readyz?timeout=1s", timeout=2.0).status
        return None


class RqlitedCluster:
    """A group of rqlited processes that form one cluster."""

    def __init__(self, nodes: Sequence[RqlitedNode]) -> None:
        self.nodes = tuple(nodes)

    @property
    def urls(self) -> list[str]:
        return [node.url for node in self.nodes]

    @property
    def hosts(self) -> list[str]:
        return [node.http_address for node in self.nodes]

    def revive(self) -> None:
        """Resume or restart any stopped nodes, and wait until the cluster is ready."""
        for node in self.nodes:
            if node.suspended:
                node.resume()
            if not node.running:
                node.restart()
        self.wait_ready()

    def wait_ready(self, seconds: float = READY_SECONDS) -> None:
        """Wait until all running nodes are ready and agree about the leader."""
        for node in self._alive():
            node.wait_ready(seconds)
        self.leader(seconds)

    def leader(self, seconds: float = READY_SECONDS) -> RqlitedNode:
        """Wait until a majority of nodes agree on a leader, and return that node."""
        return wait_until(self._agreed_leader, what="the cluster has a leader", seconds=seconds)

    def followers(self) -> list[RqlitedNode]:
        """The running nodes other than the leader."""
        leader = self.leader()
        return [node for node in self._alive() if node is not leader]

    def stop(self) -> None:
        for node in self.nodes:
            node.kill()

    def _alive(self) -> list[RqlitedNode]:
        return [node for node in self.nodes if node.running and not node.suspended]

    def _agreed_leader(self) -> RqlitedNode | None:
        votes: list[str] = []
        claims: list[RqlitedNode] = []
        for node in self._alive():
            with contextlib.suppress(OSError, http.client.HTTPException, ValueError, KeyError):
                store = node.status("store")
                votes.append(store["leader"]["addr"])
                if store["raft"]["state"] == "Leader":
                    claims.append(node)
        for node in claims:
            if votes.count(node.raft_address) * 2 > len(self.nodes):
                return node
        return None


@contextlib.contextmanager
def running_node(
    binary: Path, directory: Path, options: NodeOptions | None = None
) -> Iterator[RqlitedNode]:
    """Start a node, yield it once it is ready, and kill it on exit."""
    node = RqlitedNode(binary, directory, options or NodeOptions())
    try:
        node.start()
        node.wait_ready()
        yield node
    finally:
        node.kill()


@contextlib.contextmanager
def running_cluster(
    binary: Path,
    directory: Path,
    size: int = 3,
    options: NodeOptions | None = None,
    *,
    bootstrap_expect: bool = False,
    per_node: Mapping[int, tuple[str, ...]] | None = None,
    advertise: Callable[[RqlitedNode], str] | None = None,
) -> Iterator[RqlitedCluster]:
    """Start a cluster, yield it once it is ready, and kill its nodes on exit.

    Args:
        options: Options for every node. The default Raft timeouts tolerate a busy machine.
        bootstrap_expect: Elect no leader until all nodes have started.
        per_node: Additional flags by node number, such as ``{2: ("-raft-non-voter",)}``.
        advertise: Returns the Raft address that a node should advertise to the other nodes.
    """
    options = options or NodeOptions(raft_timeout="500ms")
    nodes = []
    for number in range(size):
        own_options = replace(options, extra=options.extra + (per_node or {}).get(number, ()))
        node = RqlitedNode(binary, directory / f"node-{number}", own_options)
        node.bootstrap_expect = size if bootstrap_expect else 0
        node.advertised = advertise(node) if advertise else None
        nodes.append(node)

    first, *others = nodes
    cluster = RqlitedCluster(nodes)
    try:
        first.start()
        if not bootstrap_expect:
            first.wait_ready()
        for node in others:
            node.join = (first.raft_address,)
            node.start()

        cluster.wait_ready()
        yield cluster
    finally:
        cluster.stop()
