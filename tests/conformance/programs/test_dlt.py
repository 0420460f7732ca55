"""dlt loads and merges nested records. Every dataset except `main` is an attached file."""

import shlex

import pytest

from tests.conformance.programs.running import SCENARIOS, ScenarioComparison, ScenarioSite

pytest.importorskip("dlt")
pytestmark = pytest.mark.cluster

LOAD = f"env RUNTIME__DLTHUB_TELEMETRY=false python {shlex.quote(str(SCENARIOS / 'dlt_orders.py'))}"


@pytest.mark.parametrize("dataset", ["main", "shop"])
def test_a_merge(compare: ScenarioComparison, foreign_keys: bool, dataset: str) -> None:
    def scenario(site: ScenarioSite) -> list[str]:
        first = site.run(f"{LOAD} {dataset} 0")
        site.kill_leader()
        second = site.run(f"{LOAD} {dataset} 10")
        if site.cluster is not None:
            assert (
                "not replicated" in first
            )  # for `main` too: a merge passes through an attached file
        tables = site.query("SELECT name FROM sqlite_master WHERE name GLOB 'orders*' ORDER BY 1")
        return [first.splitlines()[-1], second.splitlines()[-1], tables]

    _, second, tables = compare(scenario, "orders.db", foreign_keys=foreign_keys)
    assert second.count("Café") == 30
    assert ("orders__items" in tables) == (dataset == "main")
