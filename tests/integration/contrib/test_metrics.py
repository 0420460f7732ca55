"""The Prometheus recipe reports calls, conflicts, lock waits, retries and leader changes."""

import re
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, build_opener

import pytest

import pyrqlite
from pyrqlite.local_cluster import LocalCluster
from tests import ROOT
from tests.support.io_modes import IOMode
from tests.support.servers import RunningServer

PAGE = ROOT / "docs" / "errors.md"
Scrape = Callable[..., float]


@pytest.fixture
def scrape() -> Iterator[Scrape]:
    """Run the recipe. Yield a function that sums the samples with a name and labels at its endpoint."""
    pytest.importorskip("opentelemetry.exporter.prometheus")
    from prometheus_client.parser import text_string_to_metric_families

    [recipe] = re.findall(r"```py\n(.*?)```", PAGE.read_text(encoding="utf-8"), re.DOTALL)
    names: dict[str, Any] = {}
    exec(recipe.replace("9464", "0"), names)
    url = f"http://127.0.0.1:{names['server'].server_port}/metrics"

    def total(name: str, **labels: str) -> float:
        with build_opener(ProxyHandler({})).open(url, timeout=20) as response:
            families = text_string_to_metric_families(response.read().decode())
        samples = [
            sample for family in families for sample in family.samples if sample.name == name
        ]
        assert samples, name
        return sum(sample.value for sample in samples if labels.items() <= sample.labels.items())

    yield total
    names["PyrqliteInstrumentor"]().uninstrument()
    names["provider"].shutdown()
    names["server"].shutdown()
    names["server"].server_close()


def test_calls_conflicts_and_locks(server: RunningServer, io_mode: IOMode, scrape: Scrape) -> None:
    one = io_mode.connect(server.url, autocommit=True)
    other = io_mode.connect(server.url, autocommit=True, lock_timeout=0)
    one.execute("CREATE TABLE t (a)")
    one.execute("INSERT INTO t VALUES (1)")
    calls = "db_client_operation_duration_seconds"
    assert scrape(f"{calls}_count") == 2
    assert scrape(f"{calls}_count", db_operation_name="INSERT", db_system_name="rqlite") == 1
    assert scrape("rqlite_client_conflicts_total") == 0

    one.execute("BEGIN IMMEDIATE")
    with pytest.raises(pyrqlite.OperationalError, match="locked"):
        other.execute("BEGIN IMMEDIATE")
    one.execute("ROLLBACK")
    waits = "rqlite_client_lock_wait_time_seconds_count"
    assert (scrape(waits), scrape(waits, error_type="OperationalError")) == (2, 1)

    for number, last in enumerate(["SELECT a + 1 FROM t", "COMMIT"], 1):
        loser = io_mode.connect(server.url, autocommit=True)
        loser.execute("BEGIN")
        loser.execute("SELECT a FROM t").fetchall()
        if last == "COMMIT":
            loser.execute("UPDATE t SET a = 0")
        other.execute("UPDATE t SET a = a + 1")
        with pytest.raises(pyrqlite.SerializationError):
            loser.execute(last)
        loser.close()
        assert scrape("rqlite_client_conflicts_total") == number
        assert scrape(f"{calls}_count", error_type="SerializationError") == number
    assert scrape("rqlite_client_retries_total") == 0


def test_the_age_of_a_replica(
    server: RunningServer, tmp_path: Path, scrape: Scrape, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path.resolve() / "replica.db"
    with closing(pyrqlite.connect(server.url, autocommit=True, replica=path)) as connection:
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
        assert connection.replica is not None
        assert connection.replica.wait(60)
        monkeypatch.setattr("pyrqlite._replica.freshness.wall_clock", lambda: time.time() + 500)
        assert 499 < scrape("rqlite_client_replica_age_seconds", file_path=str(path)) < 600


@pytest.mark.slow
@pytest.mark.cluster
def test_a_killed_leader(scrape: Scrape) -> None:
    with (
        LocalCluster(3) as cluster,
        closing(pyrqlite.connect(cluster.url, autocommit=True)) as connection,
    ):
        connection.execute("CREATE TABLE t (a)")
        leader = cluster.leader
        assert leader is not None
        retries = scrape("rqlite_client_retries_total")
        assert scrape("rqlite_client_leader_changes_total") == 0
        leader.kill()
        connection.execute("INSERT INTO t VALUES (1)")
        connection.execute("INSERT INTO t VALUES (2)")
        assert scrape("rqlite_client_retries_total") > retries
        assert scrape("rqlite_client_leader_changes_total") == 1


def test_no_age_is_reported_after_uninstrument(server, tmp_path):
    metrics = pytest.importorskip("opentelemetry.sdk.metrics")
    from opentelemetry.sdk.metrics.export import InMemoryMetricReader

    from pyrqlite.contrib.opentelemetry import PyrqliteInstrumentor

    reader = InMemoryMetricReader()
    PyrqliteInstrumentor().instrument(meter_provider=metrics.MeterProvider([reader]))
    PyrqliteInstrumentor().uninstrument()

    with closing(pyrqlite.connect(server.url, replica=tmp_path / "replica.db")) as connection:
        assert connection.replica.wait(60)
        assert reader.get_metrics_data() is None
