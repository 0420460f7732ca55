"""Three nodes with TLS and users, HAProxy, and three sites under gunicorn."""

import sys
from pathlib import Path
from typing import NamedTuple

import psutil
import trustme

import pyrqlite
from tests.cluster.failover.machines import HUB, NODES, PORT, command_on, hide, start_nodes
from tests.support.background import Process
from tests.support.reverse_proxies import HAPROXY, configuration
from tests.support.rqlited import NodeOptions, TLSFiles, User, require_rqlited, wait_until

BALANCE = 1000  # each account's initial balance
_BANK = "tests.cluster.failover.endurance.bank"
_GUNICORN = f"gunicorn {_BANK} --preload --no-control-socket"
_USERS = (
    User("admin", "admin", ("all",)),
    User("app", "app", ("query", "execute", "status")),
    User("limited", "limited", ("query", "execute")),
    User("*", "", ("ready",)),
)


class Site(NamedTuple):
    """An application server. It gets one client per worker, so requests never queue."""

    name: str
    machine: str
    user: str
    hosts: tuple[str, ...]
    workers: int


DIRECT = Site("direct", "10.0.0.21", "app", NODES, 3)
BALANCED = Site("HAProxy", "10.0.0.22", "app", (HUB,), 3)
LIMITED = Site("no status", "10.0.0.23", "limited", NODES, 2)
SITES = (DIRECT, BALANCED, LIMITED)
MACHINES = (*NODES, *(site.machine for site in SITES))


class Deployment:
    """Starts all servers, and waits for the workers. They exit with this process's PID namespace."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        tls = TLSFiles(folder / "node.pem", folder / "node.pem", folder / "ca.pem")
        authority = trustme.CA()
        authority.cert_pem.write_to_path(tls.ca)
        authority.issue_cert(HUB, *NODES).private_key_and_cert_chain_pem.write_to_path(tls.cert)

        hide(BALANCED.machine, NODES)
        options = NodeOptions(True, _USERS, tls, raft_timeout="1s", extra=("-join-as=admin",))
        self.cluster = start_nodes(require_rqlited(), folder, options)
        self.connection = pyrqlite.connect(self.url(), autocommit=True, level="strong")

        file = folder / "haproxy.cfg"
        file.write_text(configuration(f"{HUB}:{PORT}", [f"{ip}:{PORT}" for ip in NODES], tls.ca))
        self._haproxy = Process([HAPROXY, "-db", "-f", file], folder / "haproxy.log")

        self.migrate("create")
        self._servers = [
            self._start(site, f"{_GUNICORN} --workers={site.workers} --bind={site.machine}:80")
            for site in SITES
        ]
        count = sum(site.workers for site in SITES)
        wait_until(lambda: len(self.workers()) == count, what="the workers run", seconds=120)

    def url(self, user: str = "admin", hosts: tuple[str, ...] = NODES) -> str:
        """Return the URL of the database."""
        addresses = ",".join(f"{host}:{PORT}" for host in hosts)
        return f"https://{user}:{user}@{addresses}?ca_cert={self._folder}/ca.pem"

    def sides(self) -> tuple[str, list[str]]:
        """Return the machines of the leader and of its followers."""
        leader = self.cluster.leader().host
        return leader, [node for node in NODES if node != leader]

    def workers(self) -> set[psutil.Process]:
        """Return the workers of all sites."""
        servers = [psutil.Process(server.pid) for server in self._servers]
        return {worker for server in servers for worker in server.children()}

    def migrate(self, step: str) -> None:
        """Run a step of the application's command, and assert that it succeeds."""
        self._start(DIRECT, f"{_BANK} {step}").finish()

    def _start(self, site: Site, module: str) -> Process:
        return Process(
            command_on(site.machine, sys.executable, "-m", *module.split()),
            self._folder / f"{site.machine}.log",
            BALANCE=str(BALANCE),
            DATABASE_URL=self.url(site.user, site.hosts),
        )
