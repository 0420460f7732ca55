"""Common loops over JSON documents need no dry runs."""

import pytest

from tests.support.io_modes import asyncio_is_slow
from tests.support.sqlite_oracle import Mirrored

io_mode = asyncio_is_slow
EVENTS = "CREATE TABLE event (id INTEGER PRIMARY KEY, data); CREATE TABLE urgent (data);"


@pytest.mark.parametrize(
    "edit", ["jsonb_set(data, '$.step', ?)", "jsonb_patch(data, json_object('step', ?))"]
)
def test_edited_jsonb(both: Mirrored, edit: str) -> None:
    both.begin(EVENTS + "INSERT INTO event VALUES (1, jsonb('{}'))")
    for value in ["é\n" * 200, None, 1 / 3, "longer", "long", 7]:
        both.run(f"UPDATE event SET data = {edit} WHERE id = 1", value)
        both.run("INSERT INTO urgent SELECT data FROM event WHERE id = 1")
    assert both.dry_runs == 0

    both.run("COMMIT")
    both.run("SELECT data FROM urgent")


@pytest.mark.parametrize("guard", ["json_valid(new.data) AND", "NOT json_valid(new.data) OR"])
def test_trigger_condition_stops_early(both: Mirrored, guard: str) -> None:
    both.begin(f"""{EVENTS}
        CREATE TRIGGER triage AFTER INSERT ON event WHEN {guard} new.data ->> 'urgent'
        BEGIN INSERT INTO urgent VALUES (new.data); END
    """)
    for data in ["plain text", '{"urgent": 1}', '{"urgent": 0}', None]:
        both.run("INSERT INTO event (data) VALUES (?)", data)

    both.run("SELECT data FROM urgent")
    assert both.dry_runs == 0
