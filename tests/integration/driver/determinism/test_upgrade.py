"""Rolling upgrades of real nodes. Set RQLITED_OLD to the path of rqlited 10.2.7."""

import json
import multiprocessing
import os
import warnings
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from itertools import count
from multiprocessing.synchronize import Event
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._protocol import capabilities
from pyrqlite.admin import check, verify
from tests.support.node_contents import contents, execute, rows, wait_for_replication
from tests.support.rqlited import (
    NodeOptions,
    RqlitedCluster,
    RqlitedNode,
    running_cluster,
    wait_until,
)

pytestmark = [
    pytest.mark.slow,
    pytest.mark.cluster,
    pytest.mark.since(10, 11, 2, reason="the nodes are upgraded to it from 10.2.7"),
]
WORKERS = 3
NEW_DDL = "ALTER TABLE item ADD CONSTRAINT counted CHECK (n >= 0)"
SCHEMA = """
CREATE TABLE account (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL, x REAL);
CREATE TABLE item (account REFERENCES account, n, x REAL, doc TEXT, PRIMARY KEY (account, n));
CREATE TABLE post (id INTEGER PRIMARY KEY, account REFERENCES account, body TEXT);
CREATE INDEX post_body ON post (account, body DESC);
CREATE TABLE history (id INTEGER PRIMARY KEY, post);
CREATE VIRTUAL TABLE search USING fts5(body, content=post, content_rowid=id);
CREATE TRIGGER added AFTER INSERT ON post BEGIN
    INSERT INTO search (rowid, body) VALUES (new.id, new.body);
END;
CREATE TRIGGER edited AFTER UPDATE ON post BEGIN
    INSERT INTO search (search, rowid, body) VALUES ('delete', old.id, old.body);
    INSERT INTO search (rowid, body) VALUES (new.id, new.body);
    INSERT INTO history (post) VALUES (new.id);
END;
CREATE TRIGGER removed AFTER DELETE ON post BEGIN
    INSERT INTO search (search, rowid, body) VALUES ('delete', old.id, old.body);
    INSERT INTO history (post) VALUES (old.id);
END;
"""


@pytest.fixture(params=[True, False], ids=["keys_on", "keys_off"])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[RqlitedCluster]:
    """Three nodes that run the old version, with the test tables."""
    if not (old := os.environ.get("RQLITED_OLD")):
        pytest.skip("RQLITED_OLD is not set")
    options = NodeOptions(foreign_keys=request.param, raft_timeout="1s")
    with running_cluster(Path(old), tmp_path, 3, options) as made:
        with closing(connect(made.urls)) as connection:
            connection.executescript(SCHEMA)
            accounts = [(worker, long_float(worker)) for worker in range(WORKERS)]
            connection.executemany("INSERT INTO account VALUES (?, 0, ?)", accounts)
        yield made


def connect(urls: list[str]) -> pyrqlite.Connection:
    hosts = ",".join(url.removeprefix("http://") for url in urls)
    return pyrqlite.connect(f"http://{hosts}", autocommit=True)


def long_float(n: int) -> float:
    """Return a float that needs more than 15 digits."""
    return (3 * n + 1) / 3


def upgrade(node: RqlitedNode, binary: Path) -> None:
    """Upgrade one node, following steps 3 and 4 of the guide."""
    node.terminate()
    node.binary = binary
    node.restart()
    wait_until(
        lambda: node.send("GET", "/readyz?sync&timeout=2s").status == 200, what=f"{node} is in sync"
    )


def work(urls: list[str], own: int, folder: Path, stop: Event) -> None:
    """Write until `stop` is set. Log each acknowledged round and whether the versions differed."""
    warnings.simplefilter("error")
    capabilities._LISTING_SECONDS = 1.0  # otherwise the test waits a minute for the first upgrade
    with closing(connect(urls)) as connection, (folder / str(own)).open("w", 1) as progress:
        for n in count(0, 3):
            while not transfer(connection, own, n):
                stop.wait(0.01)
            items = [
                (own, number, long_float(number), json.dumps(long_float(number)))
                for number in (n + 1, n + 2)
            ]
            connection.executemany("INSERT INTO item VALUES (?, ?, ?, json_array(?))", items)
            edit_posts(connection, own)
            if n % 15 == 0:
                connection.executescript(
                    f"CREATE TABLE t{own}_{n} (a); ALTER TABLE t{own}_{n} ADD b DEFAULT 1"
                )
            print(n, connection._session.database.capabilities.is_mixed, file=progress)
            if stop.wait(0.05):
                return


def edit_posts(connection: pyrqlite.Connection, own: int) -> None:
    """Change several rows with triggers, in the forms that Django uses."""
    connection.execute("INSERT INTO post (account, body) VALUES (?1, 'a'), (?1, 'b')", [own])
    connection.execute("UPDATE post SET body = body || ' c' WHERE account = ?", [own])
    connection.execute(
        "DELETE FROM post WHERE id IN (SELECT id FROM post WHERE account = ? AND body LIKE '%c c')",
        [own],
    )


def transfer(connection: pyrqlite.Connection, own: int, n: int) -> bool:
    """Move 1 to the next account, and save a REAL as it was read. Return False after a conflict."""
    with suppress(pyrqlite.SerializationError):
        with connection.transaction():
            [(balance, x)] = connection.execute(
                "SELECT balance, x FROM account WHERE id = ?", [own]
            )
            connection.execute(
                "UPDATE account SET balance = ?, x = ? WHERE id = ?", [balance - 1, x, own]
            )
            connection.execute(
                "UPDATE account SET balance = balance + 1 WHERE id = ?", [(own + 1) % WORKERS]
            )
            connection.execute(
                "INSERT INTO item VALUES (?, ?, ?, ?)",
                [own, n, long_float(n), json.dumps([json.dumps(long_float(n))])],
            )
        return True
    return False


def test_rolling_upgrade_under_load(
    rqlited_binary: Path, cluster: RqlitedCluster, tmp_path: Path
) -> None:
    context = multiprocessing.get_context("spawn")
    stop = context.Event()
    workers = [
        context.Process(target=work, args=(cluster.urls, own, tmp_path, stop), daemon=True)
        for own in range(WORKERS)
    ]

    def progress(own: int) -> list[str]:
        file = tmp_path / str(own)
        return file.read_text().splitlines() if file.exists() else []

    def has_worked(own: int, rounds: int, is_mixed: bool) -> bool:
        assert workers[own].is_alive()
        lines = progress(own)
        return len(lines) >= rounds and lines[-1].endswith(str(is_mixed))

    def let_work(is_mixed: bool) -> None:
        for own, rounds in enumerate([len(progress(own)) + 5 for own in range(WORKERS)]):
            wait_until(partial(has_worked, own, rounds, is_mixed), what=f"{own} works", seconds=90)

    url = cluster.urls[0]
    assert verify(url, watch=0).equal
    for worker in workers:
        worker.start()
    try:
        with closing(connect(cluster.urls)) as connection:
            let_work(is_mixed=False)
            leader = cluster.leader()
            for node in cluster.followers():
                upgrade(node, rqlited_binary)
                let_work(is_mixed=True)
                with pytest.raises(pyrqlite.NotSupportedError):
                    connection.execute(NEW_DDL)
            upgrade(leader, rqlited_binary)
            let_work(is_mixed=False)
            connection._session.database.capabilities.next_listing = 0.0
            connection.execute(NEW_DDL)
    finally:
        stop.set()
        for worker in workers:
            worker.join(60)
            worker.kill()
    assert [worker.exitcode for worker in workers] == [0] * WORKERS
    assert verify(url, watch=0).equal

    wait_for_replication(cluster)
    rounds = [len(progress(own)) for own in range(WORKERS)]
    items = [
        (own, n, long_float(n), f'["{long_float(n)}"]')
        for own in range(WORKERS)
        for n in range(3 * rounds[own])
    ]
    accounts = [(own, rounds[own - 1] - rounds[own], long_float(own)) for own in range(WORKERS)]
    tables = {f"t{own}_{n}" for own, n, _, _ in items if n % 15 == 0}
    for node in cluster.nodes:
        assert rows(node, "SELECT * FROM item ORDER BY 1, 2") == items
        assert rows(node, "SELECT * FROM account ORDER BY 1") == accounts
        assert tables <= contents(node).keys()


def test_newer_release_has_no_new_functions(rqlited_binary: Path, cluster: RqlitedCluster) -> None:
    old, new = cluster.leader(), cluster.followers()[0]
    upgrade(new, rqlited_binary)
    functions = "SELECT DISTINCT name FROM pragma_function_list"
    assert set(rows(new, functions)) <= set(rows(old, functions))
    modules = "SELECT name FROM pragma_module_list WHERE name NOT GLOB 'pragma_*' AND name NOT GLOB 'json*'"
    assert set(rows(new, modules)) <= set(rows(old, modules))


def test_writes_stop_while_a_node_that_skipped_one_runs(
    rqlited_binary: Path, cluster: RqlitedCluster
) -> None:
    upgraded = cluster.followers()[0]
    upgrade(upgraded, rqlited_binary)

    with closing(connect(cluster.urls)) as connection:
        known = connection._session.database.capabilities
        known.next_listing = 0.0

        def write() -> None:
            known.next_comparison = 0.0
            connection.execute("DELETE FROM item")

        write()
        # Only the older nodes count a write, as if the upgraded node had rejected it.
        count_write = "UPDATE _pyrqlite_versions SET n = n + 1 WHERE name = '+'"
        execute(cluster, f"{count_write} AND sqlite_version() < '3.54'")
        write()
        wait_for_replication(cluster)

        with pytest.raises(pyrqlite.OperationalError, match=f"{upgraded.url} has skipped writes"):
            write()
        upgraded.terminate()
        write()


@pytest.mark.parametrize("asker", ["check", "nodes", "write"])
def test_restarted_node_is_not_reported_as_down(
    rqlited_binary: Path, cluster: RqlitedCluster, asker: str
) -> None:
    leader = cluster.leader()
    leader.send("GET", "/nodes")  # the old node keeps these connections
    upgrade(cluster.followers()[0], rqlited_binary)
    if asker == "check":
        assert "down" not in {finding.kind for finding in check(leader.url, probes=False).findings}
        return
    with closing(connect(cluster.urls)) as connection:
        if asker == "nodes":
            assert all(node.reachable for node in connection.admin.nodes())
        else:
            known = connection._session.database.capabilities
            known.next_listing = 0.0
            connection.execute("DELETE FROM item")
            assert known.is_mixed
