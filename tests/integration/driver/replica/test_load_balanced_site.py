"""A Django site load-balanced over two machines loses no session data when the leader is killed."""

import json
import subprocess
import sys
from contextlib import ExitStack
from itertools import count, cycle
from pathlib import Path
from typing import Any

import pytest

from pyrqlite.local_cluster import LocalCluster
from tests import ROOT
from tests.support.rqlited import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.cluster]

PROGRAM = [sys.executable, "-m", "tests.integration.driver.replica.cart_site"]
USERS, ITEMS = 10, 3


class Balancer:
    """Sends requests to the machines in round-robin order."""

    def __init__(self, machines: list[subprocess.Popen[str]]) -> None:
        self._turns, self._users, self._cookie = cycle(enumerate(machines)), count(), ""
        # The number of reads served by each machine's replica.
        self._hits = [0] * len(machines)

    def get(self, address: str) -> Any:
        number, machine = next(self._turns)
        assert machine.stdout is not None
        print(json.dumps([address, self._cookie]), file=machine.stdin, flush=True)
        status, page, self._cookie, self._hits[number] = json.loads(machine.stdout.readline())
        assert status == 200
        return page

    def shop(self, kills_leader_of: LocalCluster | None = None) -> bool:
        """Log in a new user and fill the cart. Return whether both replicas served reads."""
        name, self._cookie, before = f"user{next(self._users)}", "", list(self._hits)
        self.get(f"/login/{name}")
        for item in range(ITEMS):
            if kills_leader_of is not None and item == 1:
                wait_until(lambda: kills_leader_of.leader, what="a leader").kill()
            assert self.get(f"/add/{item}") == {"user": name, "cart": list(range(item + 1))}
        assert self.get("/") == {"user": name, "cart": list(range(ITEMS))}
        return all(now > then for now, then in zip(self._hits, before, strict=True))


@pytest.mark.parametrize(
    ("servers", "flags"), [(("persistent", "asgi"), ["-fk"]), (("wsgi", "persistent"), [])], ids=str
)
def test_logins_and_carts(servers: tuple[str, str], flags: list[str], tmp_path: Path) -> None:
    with LocalCluster(flags=flags) as cluster, ExitStack() as stack:

        def start(task: str) -> subprocess.Popen[str]:
            command = [*PROGRAM, cluster.url, str(tmp_path / f"{task}.db"), task]
            process = subprocess.Popen(
                command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
            )
            return stack.enter_context(process)

        assert start("migrate").wait(120) == 0
        site = Balancer(list(map(start, servers)))
        for killed in (None, cluster):
            site.shop(kills_leader_of=killed)
            for _ in range(USERS):
                wait_until(site.shop, what="both replicas answer", seconds=60)
