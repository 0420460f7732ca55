"""Set up and upgrade the Trac issue tracker. Its upgrades copy data through temporary tables."""

import shlex
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from tests.programs.running import SCENARIOS, ScenarioComparison, ScenarioSite

pytest.importorskip("trac")
pytestmark = pytest.mark.cluster

PYTHON = "env PYTHONWARNINGS=ignore"
TICKETS = f"{PYTHON} python {shlex.quote(str(SCENARIOS / 'trac_tickets.py'))}"


def tickets_in(backup: Path) -> str:
    with closing(sqlite3.connect(backup)) as connection:
        return str(connection.execute("SELECT id, summary FROM ticket").fetchall())


def test_an_upgrade(compare: ScenarioComparison, foreign_keys: bool) -> None:
    def scenario(site: ScenarioSite) -> list[str]:
        def admin(command: str) -> str:
            return site.run(f"{PYTHON} trac-admin project {command}")

        (site.folder / "project/db").rmdir()  # Trac requires an empty directory
        admin("initenv Garden sqlite:db/trac.db")
        site.run(f"{TICKETS} make")
        site.kill_leader()
        upgrade = admin("upgrade")
        admin("hotcopy copy")
        return [
            upgrade,
            admin("milestone rename milestone1 spring"),
            site.run(f"{TICKETS} show"),
            tickets_in(site.folder / "copy/db/trac.db"),
            *map(tickets_in, site.folder.glob("project/db/*.bak")),  # the upgrade's own backup
            admin("permission list anonymous"),
            site.query("SELECT * FROM enum ORDER BY type, name"),
            site.query("SELECT type, name, sql FROM sqlite_master ORDER BY name"),
            site.query("SELECT value FROM system WHERE name = 'database_version'"),
        ]

    upgrade, _, tickets, *_, version = compare(
        scenario, "project/db/trac.db", foreign_keys=foreign_keys
    )
    assert "Upgrade done" in upgrade
    assert tickets.count("spring") == 4
    assert version != "('41',)\n"
