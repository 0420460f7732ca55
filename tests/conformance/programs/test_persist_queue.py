"""Four threads process jobs with persist-queue."""

import pytest

from tests.conformance.programs.running import SCENARIOS, ScenarioComparison, ScenarioSite

pytest.importorskip("persistqueue")
pytestmark = pytest.mark.cluster


def test_jobs(compare: ScenarioComparison, foreign_keys: bool) -> None:
    def scenario(site: ScenarioSite) -> str:
        work = site.start(f"python {SCENARIOS}/queue_work.py")
        work.wait_for("filled")
        site.kill_leader()
        return work.finish()

    assert compare(scenario, "data.db", foreign_keys=foreign_keys).endswith("\n40425\n")
