"""Run third-party applications under load, with leader kills and a hang. See tests/README.md."""

import argparse
import shutil
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import closing, contextmanager
from pathlib import Path
from uuid import uuid4

import pyrqlite
from tests import ROOT
from tests.conformance.load.sites.hanging import HANG_SECONDS, MARKER_FILE
from tests.conformance.load.users import Customer, Member, User, Write
from tests.support.background import Process
from tests.support.rqlited import (
    NodeOptions,
    RqlitedCluster,
    free_port,
    require_rqlited,
    running_cluster,
    wait_until,
)

APPLICATIONS: dict[str, type[User]] = {"oscar": Customer, "flaskbb": Member}
USERNAMES = [f"user{number}" for number in range(8)]
MAX_WAIT_SECONDS = 20  # for any other request while a view hangs
PAUSE_SECONDS = 15  # between a user's visits while a view hangs


def start_module(command: str, url: str, folder: Path) -> Process:
    """Run `python -m COMMAND` with the database at `url`."""
    arguments = [sys.executable, "-m", *command.split()]
    log = folder / "application.log"
    return Process(arguments, log, folder, DATABASE_URL=url, PYTHONPATH=str(ROOT))


@contextmanager
def users_of_site(user_class: type[User], url: str, folder: Path) -> Iterator[list[User]]:
    """Serve an application with gunicorn, and yield its users."""
    port = free_port()
    options = f"--preload --workers=4 --bind=127.0.0.1:{port} --no-control-socket"
    timeout = f"--timeout={2 * HANG_SECONDS}"  # by default, gunicorn would kill a worker that hangs
    with start_module(f"gunicorn {user_class.site} {options} {timeout}", url, folder) as server:
        server.wait_for_port(port)
        yield [user_class(username, f"127.0.0.1:{port}") for username in USERNAMES]
        server.terminate()
        server.wait()


def run_with_leader_kill(users: list[User], visits: int, cluster: RqlitedCluster) -> Counter[Write]:
    """Run the users in parallel, kill the leader, and return the accepted writes."""
    accepted: list[Write] = []

    def browse(user: User) -> None:
        user.log_in()
        for _ in range(visits):
            accepted.extend(user.visit(uuid4().hex))

    with ThreadPoolExecutor(len(users)) as pool:
        futures = [pool.submit(browse, user) for user in users]
        # The users advance together, so the others are writing when the first write is accepted.
        wait_until(lambda: accepted or all(map(Future.done, futures)), what="a write", seconds=300)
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
    slowest = max(seconds for user in users for seconds in user.response_times)
    assert slowest <= MAX_WAIT_SECONDS, f"a user waited for {slowest:.1f} s"
    return accepted


def run_application(name: str, visits: int, cluster: RqlitedCluster, folder: Path) -> None:
    """Install an application, kill the leader without and with a replica, and let a view hang."""
    user_class = APPLICATIONS[name]
    hosts = cluster.hosts
    url = user_class.database_url.format(
        hosts=",".join(hosts), first_host=hosts[0], other_hosts=",".join(hosts[1:])
    )
    start_module(" ".join([user_class.site, *USERNAMES]), url, folder).finish(seconds=1800)

    replica_url = f"{url}{'&' if '?' in url else '?'}replica=replica.db"
    label = uuid4().hex
    accepted: Counter[Write] = Counter()
    for scenario in ("no replica", "replica", "hanging view"):
        cluster.revive()
        has_replica = scenario == "replica"
        with users_of_site(user_class, replica_url if has_replica else url, folder) as users:
            if scenario == "hanging view":
                accepted += run_with_hang(users, label, folder)
            else:
                accepted += run_with_leader_kill(users, visits, cluster)
                assert (folder / "replica.db").exists() == has_replica, "`replica` had no effect"

        with closing(pyrqlite.connect(cluster.leader().url, autocommit=True, level="strong")) as db:
            stored = Counter(user_class.stored_writes(db))
            [(stored_label,)] = db.execute(user_class.hang_label_query)
        assert stored == accepted, f"lost: {accepted - stored}, unexpected: {stored - accepted}"
        assert scenario != "hanging view" or stored_label == label, "the hung request is not stored"

        times = [seconds for user in users for seconds in user.response_times]
        summary = f"{len(times)} requests, slowest {max(times):.1f} s"
        print(f"  {scenario}: passed, {summary}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=APPLICATIONS, help="run only this application")
    parser.add_argument("--visits", type=int, default=2, help="visits per user (default: 2)")
    parser.add_argument("--no-fk", action="store_true", help="start rqlited without -fk")
    args = parser.parse_args()
    options = NodeOptions(foreign_keys=not args.no_fk, raft_timeout="1s")
    for name in [args.only] if args.only else APPLICATIONS:
        folder = ROOT / ".cache/load" / name
        shutil.rmtree(folder, ignore_errors=True)
        print(f"{name} (logs in {folder})", flush=True)
        with running_cluster(require_rqlited(), folder, options=options) as cluster:
            run_application(name, args.visits, cluster, folder)


if __name__ == "__main__":
    main()
