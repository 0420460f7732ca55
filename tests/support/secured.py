"""The cluster that the guides prescribe: three nodes with TLS and users, optionally behind HAProxy.

The certificate, the users and the security flags are read from `docs/deploy.md`. Each
node has its own loopback address, which needs Linux, so that all nodes can use the same port.

A route is the way in which an application's URL names the cluster:

| route          | the URL lists                                                             |
|----------------|---------------------------------------------------------------------------|
| `all`          | all nodes, with the leader last                                           |
| `follower`     | one follower                                                              |
| `dns`          | `DNS_NAME`, which the client must resolve to the nodes' addresses         |
| `haproxy`      | HAProxy. The driver discovers the nodes behind it                         |
| `haproxy-only` | HAProxy, with `discovery=false`                                           |
| `nginx`        | an nginx server in front of each node                                     |
"""

import json
import os
import random
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from configparser import RawConfigParser
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import cached_property
from itertools import pairwise
from pathlib import Path
from urllib.parse import urlencode

import pytest

from pyrqlite._database.state.database import forget_clusters
from pyrqlite.local_cluster import find_rqlited
from tests.support.pages import DEPLOYMENT_FILES, blocks_with
from tests.support.reverse_proxies import HAPROXY, NGINX, NGINX_PORT, running_haproxy, running_nginx
from tests.support.rqlited import (
    NodeOptions,
    RqlitedCluster,
    RqlitedNode,
    TLSFiles,
    User,
    version_of,
    wait_until,
)
from tests.support.servers import empty_database

# If it is set, the server fixtures use three secured nodes, reached by this route of `url`.
_ROUTE = os.environ.get("RQLITED_SECURED")
DNS_NAME = "db.test"
DIRECT_ROUTES = ("all", "follower", "dns")
HAPROXY_ROUTES = ("haproxy", "haproxy-only")
# Each cluster has its own addresses, so the ports are free. They avoid a developer's own rqlited.
_HTTP_PORT = 14901
_RAFT_PORT = 14902


def guide_block(containing: str) -> str:
    """Return the guide's only code block that contains this text."""
    [text] = blocks_with("deploy.md", containing)
    return text


def guide_users() -> tuple[User, ...]:
    """Return the users in the guide's `users.json`."""
    return tuple(
        User(entry["username"], entry.get("password", ""), tuple(entry["perms"]))
        for entry in json.loads(guide_block('"perms"'))
    )


def _guide_flags(folder: Path) -> list[str]:
    """Return the guide's flags for traffic between nodes. `NodeOptions` supplies the HTTP flags."""
    flags = []
    for flag, value in pairwise(guide_block("-auth ").split()):
        if flag == "-join-as":
            flags += [flag, value]
        elif flag.startswith("-node-"):
            flags += [flag, str(folder / value)]
    return flags


def for_this_rqlited(arguments: str) -> str:
    """Remove the flag that the manual says to omit before rqlite 10.4."""
    binary = find_rqlited()
    if binary is None or version_of(binary) >= (10, 4):
        return arguments
    return re.sub(r" -write-queue-retry[ =]\d+", "", arguments)


def systemd_nodes() -> list[str]:
    """The arguments of three nodes, from the example's unit file."""
    text = (DEPLOYMENT_FILES / "rqlited.service").read_text()
    unit = RawConfigParser()
    unit.optionxform = str  # type: ignore[assignment, method-assign]
    unit.read_string(text.replace("\\\n", ""))
    program, *arguments = shlex.split(unit["Service"]["ExecStart"])
    assert program.endswith("/rqlited")
    command = for_this_rqlited(" ".join(arguments))
    return [command.replace("${ADDRESS}", f"10.0.0.{n}") for n in (1, 2, 3)]


def encrypted_nodes() -> list[str]:
    """Like `systemd_nodes`, with the guide's certificate and users in the current directory."""
    subprocess.run(
        ["bash", "-ec", guide_block("-newkey").replace("10.0.0.", "127.0.0.")], check=True
    )
    Path("users.json").write_text(guide_block('"perms"'))
    start = guide_block("-auth users.json").replace("\\\n", "")
    options = " ".join(start.partition("-auth")[1:]).removesuffix(" data\n")
    return [f"{options} {arguments}" for arguments in systemd_nodes()]


class SecuredCluster(RqlitedCluster):
    """Secured nodes that share the certificate in `directory`. Use `running_secured_cluster`."""

    def __init__(
        self, binary: Path, directory: Path, options: NodeOptions, stack: ExitStack
    ) -> None:
        super().__init__(())
        self.directory = directory
        self.tls = options.tls
        self._options = options
        self._binary = binary
        self._stack = stack

        chance = random.SystemRandom()
        self._network = f"127.{chance.randrange(1, 255)}.{chance.randrange(256)}."

    def run_command(self, command: str) -> None:
        """Run a guide's command. A certificate also covers `DNS_NAME`, HAProxy and a fourth node."""
        command = command.replace("=DNS:", f"=DNS:{DNS_NAME},IP:127.0.0.1,IP:10.0.0.4,DNS:")
        command = command.replace("10.0.0.", self._network)
        subprocess.run(["bash", "-ec", command], cwd=self.directory, check=True)

    def add_node(self, *flags: str) -> RqlitedNode:
        """Start another node, and wait until it has joined."""
        host = f"{self._network}{len(self.nodes) + 1}"
        peers = [node.raft_address for node in self.nodes]

        # Each node has its own copy of the files, as it would on its own machine.
        folder = self.directory / host
        folder.mkdir()
        shutil.copy(self.tls.cert, folder)
        shutil.copy(self.tls.key, folder)
        options = replace(
            self._options,
            tls=replace(self.tls, cert=folder / "cert.pem", key=folder / "key.pem"),
            extra=(*self._options.extra, *_guide_flags(folder), *flags),
        )

        node = RqlitedNode(self._binary, folder, options, join=peers, host=host)
        node.http_port = _HTTP_PORT
        node.raft_port = _RAFT_PORT
        self.nodes += (node,)

        node.spawn()
        node.wait_ready()
        node.join = ()  # a member must be able to restart while there is no leader to join
        return node

    def followers_first(self) -> list[RqlitedNode]:
        """Return the nodes, with the leader last."""
        leader = self.leader()
        return sorted(self.nodes, key=lambda node: node is leader)

    def url(self, route: str = "all", user: str = "app") -> str:
        """Return a connection URL. Skips the test if the route needs a proxy that is missing."""
        if route == "all":
            hosts = ",".join(node.http_address for node in self.followers_first())
        elif route == "follower":
            hosts = self.followers_first()[0].http_address
        elif route == "dns":
            hosts = f"{DNS_NAME}:{_HTTP_PORT}"
        elif route == "nginx":
            hosts = ",".join(f"{node.host}:{self._nginx_port}" for node in self.followers_first())
        else:
            assert route in HAPROXY_ROUTES, route
            hosts = self._haproxy_address

        options: dict[str, object] = {"ca_cert": self.tls.ca}
        if self.tls.verify_client:
            options.update(client_cert=self.tls.cert, client_key=self.tls.key)
        if route == "haproxy-only":
            options.update(discovery="false")

        passwords = {known.username: known.password for known in self.nodes[0].options.users}
        return f"https://{user}:{passwords[user]}@{hosts}/?{urlencode(options, safe='/')}"

    def reset(self) -> None:
        """Empty the database."""
        response = self.leader().send("POST", "/db/load", empty_database())
        assert (response.status, response.json) == (200, {"results": []}), response
        forget_clusters()

    def restart_node(self, node: RqlitedNode) -> None:
        """Restart a node gracefully, and wait until it has caught up."""
        node.terminate()
        self.start_again(node)

    def start_again(self, node: RqlitedNode) -> None:
        """Start a stopped node, and wait until it has caught up."""
        node.restart()
        wait_until(
            lambda: node.send("GET", "/readyz?sync&timeout=2s").status == 200,
            what=f"{node} has caught up",
        )

    @cached_property
    def _nginx_port(self) -> int:
        """The port of each node's proxy. nginx starts on first use."""
        if NGINX is None:
            pytest.skip("nginx is not installed")
        self._stack.enter_context(running_nginx(self.nodes, self.tls, self.directory))
        return NGINX_PORT

    @cached_property
    def _haproxy_address(self) -> str:
        """HAProxy's address. It starts on first use."""
        if HAPROXY is None:
            pytest.skip("haproxy is not installed")
        url = self._stack.enter_context(running_haproxy(self.nodes, self.directory))
        return url.removeprefix("https://")


@contextmanager
def running_secured_cluster(
    binary: Path,
    directory: Path,
    *,
    foreign_keys: bool = True,
    client_certificates: bool = False,
    raft_timeout: str = "1s",
    more_users: Sequence[User] = (),
) -> Iterator[SecuredCluster]:
    """Start three secured nodes, yield them once they are ready, and kill them on exit."""
    tls = TLSFiles(
        cert=directory / "cert.pem",
        key=directory / "key.pem",
        ca=directory / "clients-copy.pem",
        verify_client=client_certificates,
    )

    flags = ("-node-verify-client",) if client_certificates else ()
    users = (*guide_users(), *more_users)
    options = NodeOptions(foreign_keys, users, tls, raft_timeout, extra=flags)

    with ExitStack() as stack:
        cluster = SecuredCluster(binary, directory, options, stack)
        stack.callback(cluster.stop)
        cluster.run_command(guide_block("-newkey"))
        shutil.copy(tls.cert, tls.ca)
        for _ in range(3):
            cluster.add_node()
        cluster.wait_ready()
        yield cluster


def secured_url(request: pytest.FixtureRequest, cluster_fixture: str) -> str | None:
    """Apply RQLITED_SECURED to a server fixture: empty the cluster and return the application's URL.

    Return None without that variable, or for the fixture's embedded variant.
    """
    if _ROUTE is None or request.param != "rqlited":
        return None

    cluster: SecuredCluster = request.getfixturevalue(cluster_fixture)
    cluster.reset()
    return cluster.url(_ROUTE)
