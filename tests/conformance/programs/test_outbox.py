"""Eight processes relay outbox messages with SKIP LOCKED on a three-node cluster."""

import signal
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.conformance.programs.running import (
    SCENARIOS,
    WORKERS,
    Process,
    ScenarioSite,
    hosts,
    rows_of_all_nodes,
    work_through_faults,
)
from tests.support.rqlited import RqlitedCluster

pytestmark = [pytest.mark.slow, pytest.mark.cluster]
Start = Callable[[str], Process]
DELIVERED = "SELECT number FROM delivery JOIN message ON message.id = message_id ORDER BY number"


@pytest.fixture
def start(three_nodes: RqlitedCluster, tmp_path: Path) -> Iterator[Start]:
    """Create the outbox tables, and return a function that starts an outbox command."""
    program = f"python {SCENARIOS / 'outbox.py'} 'rqlite://[{hosts(three_nodes)}]/'"
    with closing(ScenarioSite(tmp_path)) as site:
        site.run(f"{program} create")
        yield lambda command: site.start(f"{program} {command}")


def test_all_workers_hold_a_job_at_once(three_nodes: RqlitedCluster, start: Start) -> None:
    """No job ends before all have begun, and none is retried."""
    start(f"add 0 {WORKERS}").finish()
    for worker in [start(f"meet {WORKERS}") for _ in range(WORKERS)]:
        worker.finish()
    assert rows_of_all_nodes(three_nodes, DELIVERED) == [(number,) for number in range(WORKERS)]


def test_each_job_is_committed_once(
    three_nodes: RqlitedCluster, start: Start, tmp_path: Path
) -> None:
    # The other faults occur at arbitrary times. These two hit workers that hold a lock.
    (tmp_path / "50.SIGSTOP").touch()
    (tmp_path / "140.SIGKILL").touch()
    workers = [start("relay") for _ in range(WORKERS)]
    for worker in workers:
        worker.wait_for("ready")
    jobs = work_through_faults(
        three_nodes,
        workers,
        lambda numbers: start(f"add {numbers.start} {numbers.stop}"),
        "SELECT count(*) FROM message WHERE is_sent",
    )
    (tmp_path / "stop").touch()
    for worker in workers:
        if worker.poll() != -signal.SIGKILL:
            worker.finish()
    assert rows_of_all_nodes(three_nodes, DELIVERED) == [(job,) for job in jobs]
    output = "".join(worker.output for worker in workers)
    assert "Warning" not in output
    assert all(output.count(f"sending {trapped}\n") > 1 for trapped in (50, 140))
    assert output.count("sending") <= len(jobs) + 2 * WORKERS  # only a fault repeats a job
