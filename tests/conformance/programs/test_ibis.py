"""Ibis runs queries with Python functions and stores data frames in temporary tables."""

import shlex

import pytest

from tests.conformance.programs.running import SCENARIOS, ScenarioComparison, ScenarioSite

pytest.importorskip("ibis")
pytestmark = pytest.mark.cluster

SALES = f"python {shlex.quote(str(SCENARIOS / 'ibis_sales.py'))}"


def test_analysis(compare: ScenarioComparison, foreign_keys: bool) -> None:
    def scenario(site: ScenarioSite) -> list[str]:
        site.run(f"{SALES} load")
        site.kill_leader()
        return [site.run(f"{SALES} ask"), site.query("SELECT * FROM report ORDER BY 1")]

    results, report = compare(scenario, "sales.db", foreign_keys=foreign_keys)
    assert "Hafen" in results
    assert report.count("\n") == 3
