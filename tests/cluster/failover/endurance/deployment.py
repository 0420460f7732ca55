"""Three nodes with TLS and users, HAProxy, and three sites under gunicorn."""

import json
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import psutil
import trustme

import pyrqlite
from pyrqlite.local_cluster import find_rqlited
from tests.cluster.failover.endurance import network
from tests.cluster.failover.endurance.network import HUB
from tests.support.reverse_proxies import HAPROXY, configuration
from tests.support.rqlited import wait_until

NODES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
PORT = 4001
_BANK = "tests.cluster.failover.endurance.bank"
_PERMISSIONS = {
    "admin": ["all"],
    "app": ["query", "execute", "status"],
    "limited": ["query", "execute"],
}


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
    """The server processes, by machine. They exit with this process's PID namespace."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.processes: dict[str, psutil.Popen] = {}
        self._write_files()
        self.connection = pyrqlite.connect(self.url(), autocommit=True, level="strong")

    def _write_files(self) -> None:
        folder, authority = self.folder, trustme.CA()
        authority.cert_pem.write_to_path(folder / "ca.pem")
        issued = authority.issue_cert(HUB, *NODES)
        issued.private_key_and_cert_chain_pem.write_to_path(folder / "node.pem")
        users = [
            {"username": name, "password": name, "perms": perms}
            for name, perms in _PERMISSIONS.items()
        ]
        users.append({"username": "*", "perms": ["ready"]})
        (folder / "users.json").write_text(json.dumps(users))
        nodes = [f"{node}:{PORT}" for node in NODES]
        (folder / "haproxy.cfg").write_text(
            configuration(f"{HUB}:{PORT}", nodes, folder / "ca.pem")
        )

    def url(self, user: str = "admin", hosts: tuple[str, ...] = NODES) -> str:
        """Return the URL of the database."""
        addresses = ",".join(f"{host}:{PORT}" for host in hosts)
        return f"https://{user}:{user}@{addresses}?ca_cert={self.folder}/ca.pem"

    def start(self) -> None:
        """Start everything, and wait for the workers."""
        network.create(MACHINES)
        network.hide(BALANCED.machine, NODES)
        for node in NODES:
            self.start_node(node)
        self.wait_ready()
        self._spawn(HUB, [HAPROXY, "-db", "-f", self.folder / "haproxy.cfg"])
        self.migrate("create")
        for site in SITES:
            flags = ["--preload", f"--workers={site.workers}", f"--bind={site.machine}:80"]
            command = [
                sys.executable,
                "-m",
                "gunicorn",
                *flags,
                "django.core.wsgi:get_wsgi_application()",
            ]
            self._spawn(site.machine, command, self._environment(site))
        count = sum(site.workers for site in SITES)
        wait_until(lambda: len(self.workers()) == count, what="the workers run", seconds=120)

    def start_node(self, node: str) -> None:
        """Start a node, with the data that it had before."""
        flags = {
            "node-id": node,
            "http-addr": f"{node}:{PORT}",
            "raft-addr": f"{node}:4002",
            "http-cert": self.folder / "node.pem",
            "http-key": self.folder / "node.pem",
            "auth": self.folder / "users.json",
            "bootstrap-expect": len(NODES),
            "join": ",".join(f"{host}:4002" for host in NODES),
            "join-as": "admin",
        }
        written = [f"-{name}={value}" for name, value in flags.items()]
        self._spawn(node, [find_rqlited(), "-fk", *written, self.folder / node])

    def wait_ready(self) -> None:
        """Wait until each node knows a leader."""
        wait_until(lambda: all(map(self._is_ready, NODES)), what="all nodes are ready", seconds=120)

    def _is_ready(self, node: str) -> bool:
        try:
            return bool(self.connection.admin.ready(node=f"https://{node}:{PORT}", timeout=3))
        except pyrqlite.OperationalError:
            return False

    def leader(self) -> str:
        """Return the machine of the leader."""
        return self.connection.admin.leader(wait=30).id

    def workers(self) -> set[psutil.Process]:
        """Return the workers of all sites."""
        return {worker for site in SITES for worker in self.processes[site.machine].children()}

    def migrate(self, step: str) -> None:
        """Run a step of the application's command. Raises CalledProcessError if it fails."""
        command = [*network.command_prefix(DIRECT.machine), sys.executable, "-m", _BANK, step]
        subprocess.run(command, env=self._environment(DIRECT), check=True)

    def _environment(self, site: Site) -> dict[str, str]:
        return {
            **os.environ,
            "DJANGO_SETTINGS_MODULE": f"{_BANK}.settings",
            "DATABASE_URL": self.url(site.user, site.hosts),
            "XDG_RUNTIME_DIR": str(self.folder),  # for the control socket of gunicorn
        }

    def _spawn(
        self, machine: str, command: Sequence[object], env: dict[str, str] | None = None
    ) -> None:
        with (self.folder / f"{machine}.log").open("ab") as log:
            self.processes[machine] = psutil.Popen(
                [*network.command_prefix(machine), *command],
                stdout=log,
                stderr=log,
                env=env,
                start_new_session=True,
            )
