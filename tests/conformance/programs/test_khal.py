"""The khal calendar, which indexes its events in SQLite."""

import pytest

from tests.conformance.programs.running import ScenarioComparison, ScenarioSite

pytest.importorskip("khal")
pytestmark = pytest.mark.cluster

KHAL = "khal --config config --no-color"
CONFIG = """
[calendars]
[[home]]
path = home
[sqlite]
path = ./khal.db
[locale]
local_timezone = Europe/Berlin
default_timezone = Europe/Berlin
timeformat = %H:%M
dateformat = %Y-%m-%d
longdateformat = %Y-%m-%d
datetimeformat = %Y-%m-%d %H:%M
longdatetimeformat = %Y-%m-%d %H:%M
"""


def test_events(compare: ScenarioComparison, foreign_keys: bool) -> None:
    def scenario(site: ScenarioSite) -> list[str]:
        def run(*commands: str) -> list[str]:
            return [site.run(f"{KHAL} {command}") for command in commands]

        (site.folder / "config").write_text(CONFIG)
        (home := site.folder / "home").mkdir()
        run("new -a home 2030-05-06 10:00 11:00 Dentist")
        [dentist] = home.iterdir()
        run("new -a home --repeat weekly --until 2030-06-01 2030-05-07 18:00 19:00 Café")
        site.kill_leader()
        outputs = run("new -a home 2030-05-08 2030-05-09 Garden", "list 2030-05-01 60d")
        dentist.unlink()
        return outputs + run("search Garden", "at 2030-05-14 18:30", "list 2030-05-01 60d")

    _, before, *_, after = compare(scenario, "khal.db", foreign_keys=foreign_keys)
    assert (before.count("Café"), before.count("Dentist"), after.count("Dentist")) == (4, 1, 0)
