"""The recovery guide keeps every acknowledged row on the secured cluster."""

import json
import shlex
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._cli import main
from pyrqlite.admin import check
from tests.support.pages import DOCS, blocks
from tests.support.rqlited import RqlitedNode, User, wait_until
from tests.support.secured import SecuredCluster, running_secured_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

TITLE = "Recover from a statement that does not end"
SALES = [(number,) for number in range(50)]
# This takes several minutes. The `cluster` fixture kills the nodes, even if a test fails.
LONG_QUERY = "SELECT sum(a.n + b.n + c.n) FROM number a, number b, number c"


@pytest.fixture
def cluster(
    rqlited_binary: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[SecuredCluster]:
    """The guides' cluster, with 20 sales in the nodes' snapshots and 30 more in their logs."""
    monkeypatch.chdir(tmp_path)
    dumper = User("dumper", "secret", ("backup",))

    with running_secured_cluster(rqlited_binary, tmp_path, more_users=[dumper]) as cluster:
        with closing(pyrqlite.connect(cluster.url(), autocommit=True)) as connection:
            connection.executescript("CREATE TABLE sale (n); CREATE TABLE number (n)")
            connection.executemany("INSERT INTO number VALUES (?)", [(n,) for n in range(2500)])
            connection.executemany("INSERT INTO sale VALUES (?)", SALES[:20])
            wait_for_sales(cluster, 20)
            for node in cluster.nodes:
                assert node.send("POST", "/snapshot").status == 200

            for sale in SALES[20:]:
                connection.execute("INSERT INTO sale VALUES (?)", sale)
            wait_for_sales(cluster, 50)

        yield cluster


def wait_for_sales(cluster: SecuredCluster, count: int) -> None:
    def has_sales(node: RqlitedNode) -> bool:
        response = node.send("POST", "/db/query?level=none", b'["SELECT count(*) FROM sale"]')
        return bool(response.json["results"][0].get("values") == [[count]])

    wait_until(lambda: all(map(has_sales, cluster.nodes)), what=f"each node has {count} sales")


def sales_in(file: str) -> list[tuple[int]]:
    with closing(sqlite3.connect(file)) as backup:
        return backup.execute("SELECT n FROM sale ORDER BY n").fetchall()


def send_and_give_up(leader: RqlitedNode, path: str, sql: str) -> None:
    with pytest.raises(TimeoutError):
        leader.send("POST", path, json.dumps([sql]).encode(), timeout=2)


def follow_guide(cluster: SecuredCluster, containing: str) -> None:
    """Run the guide's code block that contains this text, with URLs for TLS and users."""
    [block] = {text for text in blocks(DOCS / "recover.md", "bash") if containing in text}
    for number, node in enumerate(cluster.nodes, start=1):
        url = f"'https://admin@{node.http_address}?ca_cert=cert.pem'"
        block = block.replace(f"http://10.0.0.{number}:4001", url)

    for line in block.splitlines():
        assert main(shlex.split(line)[1:]) == 0, line


@pytest.mark.parametrize("case", ["write", "write and restart", "strong read"])
def test_long_statement(
    case: str,
    cluster: SecuredCluster,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setenv("RQLITE_PASSWORD", "change-me-1")
    admin_url = cluster.url(user="admin")
    app_url = cluster.url()
    leader = cluster.leader()

    with closing(pyrqlite.connect(app_url, autocommit=True, level="strong", deadline=5)) as monitor:
        monitor.ping()
        if case == "strong read":
            send_and_give_up(leader, "/db/query?level=strong", LONG_QUERY)
        else:
            send_and_give_up(leader, "/db/execute", f"INSERT INTO sale {LONG_QUERY}")
        send_and_give_up(leader, "/db/execute", "INSERT INTO sale VALUES ('waiting')")

        # The production checklist's monitor notices what /readyz misses.
        with pytest.raises(pyrqlite.OperationalError):
            monitor.ping()
        for node in cluster.nodes:
            assert node.send("GET", "/readyz?sync").status == 200

    if case == "write and restart":
        cluster.stop()
        for node in cluster.nodes:
            node.restart()
        for node in cluster.nodes:
            node.wait_ready()
        wait_for_sales(cluster, 50)

    # The tools lead to the guide.
    assert f"## {TITLE}\n" in (DOCS / "recover.md").read_text()
    diagnosis = check(admin_url, probes=case == "strong read")
    assert TITLE in " ".join(str(diagnosis).split())
    for command in ("backup", "export"):
        assert main([command, f"{admin_url}&timeout=1", "unused.db"]) == 1
        assert TITLE in capsys.readouterr().err

    follow_guide(cluster, "node-3.db --node")
    for number in (1, 2, 3):
        assert sales_in(f"node-{number}.db") == SALES

    # Start empty nodes with the options of the systemd unit.
    cluster.stop()
    for node in cluster.nodes:
        (node.directory / "data").rename(node.directory / "old-data")
        node.join = tuple(peer.raft_address for peer in cluster.nodes)
        node.bootstrap_expect = 3
    cluster.revive()

    follow_guide(cluster, "pyrqlite load")
    with closing(pyrqlite.connect(app_url)) as connection:
        assert connection.execute("SELECT n FROM sale ORDER BY n").fetchall() == SALES
        connection.execute("INSERT INTO sale VALUES (50)")
        connection.commit()
    wait_for_sales(cluster, 51)


def test_backup_before_the_log_is_replayed(
    cluster: SecuredCluster, caplog: pytest.LogCaptureFixture
) -> None:
    admin_url = cluster.url(user="admin")
    dumper_url = cluster.url(user="dumper")
    survivor, *others = cluster.followers_first()

    def back_up(url: str, node: RqlitedNode) -> tuple[int, bool]:
        """Return the number of sales in the backup, and whether there was a warning."""
        caplog.clear()
        assert main(["backup", url, "a.db", "--yes", "--node", node.url]) == 0
        return len(sales_in("a.db")), "replayed" in caplog.text

    for node in cluster.nodes:
        assert back_up(admin_url, node) == (50, False)
        assert back_up(dumper_url, node) == (50, False)

    for node in others:
        node.kill()
    wait_until(lambda: not survivor.status("store.leader")["addr"], what="there is no leader")
    assert back_up(admin_url, survivor) == (50, False)

    survivor.kill()
    survivor.restart()
    wait_until(lambda: survivor.status("store.raft"), what="the store is open")
    assert back_up(admin_url, survivor) == (20, True)
    assert back_up(dumper_url, survivor) == (20, True)

    cluster.revive()
    wait_for_sales(cluster, 50)
    assert back_up(admin_url, survivor) == (50, False)
