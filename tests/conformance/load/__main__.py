"""Run third-party applications under load, with leader kills and a hang. See tests/README.md."""

import argparse
import os
import shutil
import socket
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, contextmanager
from pathlib import Path
from uuid import uuid4

import pyrqlite
from pyrqlite.local_cluster import find_rqlited
from tests import ROOT
from tests.conformance.load.sites.hanging import HANG_SECONDS, MARKER_FILE
from tests.conformance.load.users import Customer, Member, User, Write
from tests.support.rqlited import (
    NodeOptions,
    RqlitedCluster,
    free_port,
    running_cluster,
    wait_until,
)

APPLICATIONS: dict[str, type[User]] = {"oscar": Customer, "flaskbb": Member}
USERNAMES = [f"user{number}" for number in range(8)]
MAX_WAIT_SECONDS = 20  # for any other request while a view hangs
PAUSE_SECONDS = 15  # between a user's visits while a view hangs


def start_python(arguments: list[str], url: str, folder: Path) -> subprocess.Popen[bytes]:
    """Start an application process that uses the database at `url`."""
    environment = {
        **os.environ,
        "DATABASE_URL": url,
        "PYTHONPATH": str(ROOT),
        "XDG_RUNTIME_DIR": str(folder),  # for gunicorn's control socket
    }
    with (folder / "application.log").open("ab") as log:
        return subprocess.Popen(
            [sys.executable, *arguments], env=environment, cwd=folder, stdout=log, stderr=log
        )


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def running_site(site: str, url: str, folder: Path) -> Iterator[str]:
    """Serve the site with gunicorn, and yield its address."""
    port = free_port()
    address = f"127.0.0.1:{port}"
    arguments = ["-m", "gunicorn", "--preload", "--workers=4", f"--bind={address}"]
    # By default, gunicorn would kill the worker that hangs.
    arguments.append(f"--timeout={2 * HANG_SECONDS}")
    with start_python([*arguments, site], url, folder) as server:
        try:
            wait_until(lambda: is_listening(port), what="gunicorn listens", seconds=120)
            yield address
        finally:
            server.terminate()


def run_with_leader_kill(users: list[User], visits: int, cluster: RqlitedCluster) -> Counter[Write]:
    """Run the users in parallel, kill the leader, and return the accepted writes."""
    accepted: list[Write] = []
    writing = threading.Event()

    def browse(user: User) -> None:
        user.log_in()
        for _ in range(visits):
            for write in user.visit(uuid4().hex):
                accepted.append(write)
                writing.set()

    with ThreadPoolExecutor(len(users)) as pool:
        futures = [pool.submit(browse, user) for user in users]
        # The users advance together, so the others are writing when the first write is accepted.
        wait_until(
            lambda: writing.is_set() or all(future.done() for future in futures),
            what="a write is accepted",
            seconds=300,
        )
        cluster.leader().kill()
        for future in futures:
            future.result()
    return Counter(accepted)


def run_with_hang(users: list[User], label: str, folder: Path) -> Counter[Write]:
    """Run the users in parallel for as long as a view hangs, and return their accepted writes."""

    def browse(user: User) -> list[Write]:
        writes: list[Write] = []
        while not hung_request.done():
            writes.extend(user.visit(uuid4().hex))
            wait([hung_request], timeout=PAUSE_SECONDS)
        return writes

    for user in users:
        user.log_in()
        user.response_times.clear()  # the limit applies only during the hang
    guest = type(users[0])("guest", users[0].address)
    with ThreadPoolExecutor(len(users) + 1) as pool:
        hung_request = pool.submit(guest.open, f"/hang/{label}")
        wait_until((folder / MARKER_FILE).exists, what="the view hangs", seconds=60)
        accepted = Counter(write for writes in pool.map(browse, users) for write in writes)
        hung_request.result()
    slowest = max(response_times(users))
    assert slowest <= MAX_WAIT_SECONDS, f"a user waited for {slowest:.1f} s"
    return accepted


def response_times(users: list[User]) -> list[float]:
    return [seconds for user in users for seconds in user.response_times]


def open_database(cluster: RqlitedCluster) -> closing[pyrqlite.Connection]:
    return closing(pyrqlite.connect(cluster.leader().url, autocommit=True, level="strong"))


def check_writes(user_class: type[User], accepted: Counter[Write], cluster: RqlitedCluster) -> None:
    with open_database(cluster) as database:
        stored = Counter(user_class.stored_writes(database))
    assert stored == accepted, f"lost: {accepted - stored}, unexpected: {stored - accepted}"


def report(scenario: str, users: list[User]) -> None:
    times = response_times(users)
    print(f"  {scenario}: passed, {len(times)} requests, slowest {max(times):.1f} s", flush=True)


def run_application(name: str, visits: int, cluster: RqlitedCluster, folder: Path) -> None:
    """Install an application, kill the leader without and with a replica, and let a view hang."""
    user_class = APPLICATIONS[name]
    hosts = [node.http_address for node in cluster.nodes]
    url = user_class.database_url.format(
        hosts=",".join(hosts), first_host=hosts[0], other_hosts=",".join(hosts[1:])
    )
    status = start_python(["-m", user_class.site, *USERNAMES], url, folder).wait()
    assert status == 0, "the installation failed"
    accepted: Counter[Write] = Counter()
    separator = "&" if "?" in url else "?"
    for mode, query in {"no replica": "", "replica": f"{separator}replica=replica.db"}.items():
        cluster.revive()
        with running_site(user_class.site, url + query, folder) as address:
            users = [user_class(username, address) for username in USERNAMES]
            accepted += run_with_leader_kill(users, visits, cluster)
        check_writes(user_class, accepted, cluster)
        assert (folder / "replica.db").exists() == bool(query), "the replica option had no effect"
        report(mode, users)

    cluster.revive()
    label = uuid4().hex
    with running_site(user_class.site, url, folder) as address:
        users = [user_class(username, address) for username in USERNAMES]
        accepted += run_with_hang(users, label, folder)
    check_writes(user_class, accepted, cluster)
    with open_database(cluster) as database:
        [(stored_label,)] = database.execute(user_class.hang_label_query)
    assert stored_label == label, "the hung request did not commit"
    report("hanging view", users)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=APPLICATIONS, help="run only this application")
    parser.add_argument("--visits", type=int, default=2, help="visits per user (default: 2)")
    parser.add_argument("--no-fk", action="store_true", help="start rqlited without -fk")
    args = parser.parse_args()
    rqlited = find_rqlited()
    if rqlited is None:
        parser.error("rqlited was not found: put it on PATH, or set RQLITED_PATH")
    options = NodeOptions(foreign_keys=not args.no_fk, raft_timeout="1s")
    for name in [args.only] if args.only else APPLICATIONS:
        folder = ROOT / ".cache/load" / name
        shutil.rmtree(folder, ignore_errors=True)
        print(f"{name} (logs in {folder})", flush=True)
        with running_cluster(rqlited, folder, options=options) as cluster:
            run_application(name, args.visits, cluster, folder)


if __name__ == "__main__":
    main()
