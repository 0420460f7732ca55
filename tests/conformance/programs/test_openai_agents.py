"""Two OpenAI Agents SDK sessions run concurrently, and a new process reads their history."""

import pytest

from tests.conformance.programs.running import SCENARIOS, ScenarioComparison, ScenarioSite

pytest.importorskip("agents")
pytestmark = pytest.mark.cluster


@pytest.mark.parametrize(
    "kind", ["SQLiteSession", "AdvancedSQLiteSession", "AsyncSQLiteSession", "SQLAlchemySession"]
)
def test_sessions(compare: ScenarioComparison, kind: str, foreign_keys: bool) -> None:
    def scenario(site: ScenarioSite) -> list[str]:
        command = f"python {SCENARIOS}/agent_sessions.py {kind}"
        talk = site.start(f"{command} talk")
        talk.wait_for("turn")
        site.kill_leader()
        return [talk.finish(), site.run(f"{command} remember")]

    _, remembered = compare(scenario, "talks.db", foreign_keys=foreign_keys)
    assert "rain in Zürich 5" in remembered
    assert remembered.endswith(", 24]\n")
