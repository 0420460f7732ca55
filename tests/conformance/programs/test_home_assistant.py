"""Home Assistant's recorder stores states, events and statistics.

After a restart, it records more data and purges old data.
"""

import time

import pytest

from tests.conformance.programs.running import SCENARIOS, ScenarioComparison, ScenarioSite

pytest.importorskip("homeassistant")
pytestmark = pytest.mark.cluster
FILE = "home-assistant_v2.db"
SECONDS = 600
MIDNIGHT = int(time.time()) // 86400 * 86400
RESULTS = [
    """
    SELECT states_meta.entity_id, new.state, new.last_updated_ts, shared_attrs, old.state
    FROM states AS new JOIN states_meta USING (metadata_id) LEFT JOIN state_attributes USING (attributes_id)
    LEFT JOIN states AS old ON old.state_id = new.old_state_id ORDER BY 1, 3
    """,
    """
    SELECT time_fired_ts, shared_data FROM events JOIN event_types USING (event_type_id)
    LEFT JOIN event_data USING (data_id) WHERE event_types.event_type = 'doorbell' ORDER BY 1
    """,
    "SELECT shared_attrs FROM state_attributes ORDER BY 1",
    "SELECT closed_incorrect, end NOT NULL FROM recorder_runs",
    "PRAGMA foreign_key_check",
]


def command(part: str) -> str:
    return f"python {SCENARIOS}/home_assistant.py {part} {MIDNIGHT}"


def test_recorder(compare: ScenarioComparison) -> None:
    def scenario(site: ScenarioSite) -> list[str]:
        results = []
        for part, day in (("first", 5), ("second", 39)):  # while it records, and while it purges
            if site.cluster is not None:
                site.cluster.revive()
            process = site.start(command(part))
            process.wait_for(f"recorded day {day}", SECONDS)
            site.kill_leader()
            results.append(process.finish(SECONDS))
        return [*results, *map(site.query, RESULTS)]

    first, second, states, events, *_ = compare(scenario, FILE)
    assert "sensor.room_4 has 96 states" in first
    assert "'sum': 15.666666666666666" in first
    assert "Vacuuming" in second
    assert (states.count("\n"), events.count("\n")) == (400, 80)
