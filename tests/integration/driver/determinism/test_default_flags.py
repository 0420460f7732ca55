"""Nodes with mixed `-fk` flags, which optimize all the time, store the same rows through faults."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from itertools import count
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite import Connection, IntegrityError
from pyrqlite._database.delivery import request_head, write_request
from pyrqlite._plan.determinism.pinning import trigger_text
from pyrqlite.admin import verify
from tests.support.clients import as_process
from tests.support.node_contents import replay, rows, snapshot, wait_for_replication
from tests.support.rqlited import (
    NodeOptions,
    RqlitedCluster,
    RqlitedNode,
    running_cluster,
    wait_until,
)

pytestmark = pytest.mark.cluster

OPTIMIZE = ("-auto-optimize-int", "1ms")  # stands for the default of one day
SCHEMA = """
    CREATE TABLE event (id INTEGER PRIMARY KEY, kind INT, day INT, due);
    CREATE INDEX by_day ON event (day);
    CREATE INDEX by_kind ON event (kind);
    WITH s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s LIMIT 200)
    INSERT INTO event SELECT i, i % 3, i * 37 % 200, 'now' FROM s;

    CREATE TABLE report (id TEXT PRIMARY KEY, events, due);
    CREATE TABLE line (report REFERENCES report ON DELETE CASCADE, at);
    CREATE TRIGGER first_line AFTER INSERT ON report BEGIN
        INSERT INTO line VALUES (new.id, strftime('%s %f', new.due));
    END;
"""
# The order of the list depends on the index, and so on the statistics.
REPORT = """
    INSERT INTO report VALUES (
        ?, (SELECT group_concat(id) FROM event WHERE kind = 1 AND day BETWEEN 60 AND 90), 'now'
    )
"""


class Writer:
    """Writes reports and deletes every other one, in each of the driver's modes."""

    def __init__(self, url: str, number: int) -> None:
        self.kept: set[str] = set()
        self._url = url
        self._number = number

    def run(self, stop: threading.Event) -> None:
        options = {"foreign_keys": self._number != 0, **as_process(self._number + 1)}
        with closing(pyrqlite.connect(self._url, autocommit=True, **options)) as connection:
            for step in count():
                if stop.is_set():
                    return
                self._step(connection, f"{self._number}-{step}", step)

    def _step(self, connection: Connection, name: str, step: int) -> None:
        def write(connection: Connection) -> None:
            connection.execute(REPORT, [f"old {name}"])
            connection.execute(REPORT, [name])
            connection.execute("DELETE FROM report WHERE id = ?", [f"old {name}"])

        if step % 3 == 0:
            write(connection)
        elif step % 3 == 1:
            pyrqlite.run_transaction(connection, write)
        else:
            connection.executescript(REPORT.replace("?", f"'{name}'"))
        self.kept.add(name)

        self._expect_violation(connection)

    def _expect_violation(self, connection: Connection) -> None:
        if self._number != 0:
            with pytest.raises(IntegrityError):
                connection.execute("INSERT INTO line (report) VALUES ('missing')")


@contextmanager
def writing(url: str) -> Iterator[tuple[list[Writer], Callable[[], None]]]:
    """Run three writers. Also yield a function that waits until each has made three more steps."""
    writers = [Writer(url, number) for number in range(3)]
    stop = threading.Event()
    with ThreadPoolExecutor(len(writers)) as pool:
        futures = [pool.submit(writer.run, stop) for writer in writers]

        def has_reached(goals: list[int]) -> bool:
            for future in filter(lambda future: future.done(), futures):
                future.result()
            return all(len(each.kept) >= goal for each, goal in zip(writers, goals, strict=True))

        def advance() -> None:
            goals = [len(writer.kept) + 3 for writer in writers]
            wait_until(partial(has_reached, goals), seconds=60, what="the writers have advanced")

        try:
            yield writers, advance
        finally:
            stop.set()
    for future in futures:
        future.result()


def run_through_faults(cluster: RqlitedCluster, folder: Path) -> set[str]:
    """Write while nodes snapshot, crash and join. Return the reports that were acknowledged."""
    url = "http://" + ",".join(cluster.hosts)
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(SCHEMA)

    with writing(url) as (writers, advance):
        advance()
        for node in cluster.followers():
            snapshot(node)
            advance()

        for node in cluster.leader(), cluster.followers()[0]:
            node.kill()
            advance()
            node.restart()
            advance()
            snapshot(node)

        options = NodeOptions(foreign_keys=True, raft_timeout="500ms", extra=OPTIMIZE)
        join = [node.raft_address for node in cluster.nodes]
        joined = RqlitedNode(cluster.nodes[0].binary, folder / "joined", options, join=join)
        cluster.nodes = (*cluster.nodes, joined)
        joined.start()
        joined.wait_ready()
        advance()

    replay(cluster, cluster.followers()[:1])
    wait_for_replication(cluster)
    return set().union(*(writer.kept for writer in writers))


@pytest.fixture
def cluster(rqlited_binary: Path, tmp_path: Path) -> Iterator[RqlitedCluster]:
    flags = {0: OPTIMIZE, 1: (*OPTIMIZE, "-fk"), 2: OPTIMIZE}
    with running_cluster(rqlited_binary, tmp_path, per_node=flags) as started:
        yield started


def test_nodes_stay_equal(cluster: RqlitedCluster, tmp_path: Path) -> None:
    acknowledged = run_through_faults(cluster, tmp_path)

    report = verify(cluster.leader().url)
    assert report.equal, report
    assert len(report.compared) == 4
    for node in cluster.nodes:
        assert {name for (name,) in rows(node, "SELECT id FROM report")} == acknowledged
        orphans = "SELECT DISTINCT substr(report, 1, 6) FROM line WHERE report NOT IN (SELECT id FROM report)"
        assert rows(node, orphans) == [("old 0-",)]  # only that writer has foreign keys off


WITHOUT = {
    "statistics": (write_request, "with_statistics", lambda session, setup, *_, **__: setup),
    "foreign keys": (request_head.NodeSetup, "commit_and_begin", request_head.COMMIT_AND_BEGIN),
    "stored times": (trigger_text, "unindexed_times", lambda *_: []),
}


@pytest.mark.every_case
@pytest.mark.parametrize(
    "mechanism",
    [
        "foreign keys",
        pytest.param("statistics", marks=pytest.mark.before(10, 10, 2, reason="logged ANALYZE")),
        pytest.param("stored times", marks=pytest.mark.before(10, 9, reason="logged times")),
    ],
)
def test_nodes_differ_without_a_mechanism(
    cluster: RqlitedCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mechanism: str
) -> None:
    monkeypatch.setattr(*WITHOUT[mechanism])
    monkeypatch.setattr(Writer, "_expect_violation", lambda *_: None)

    run_through_faults(cluster, tmp_path)

    assert not verify(cluster.leader().url).equal
