"""A Tortoise ORM banking application, with schema upgrades and downgrades by aerich."""

import re
import shutil

import pytest

from tests.conformance.programs.running import SCENARIOS, ScenarioComparison, ScenarioSite

pytest.importorskip("aerich")
pytestmark = pytest.mark.cluster

SCHEMA = "SELECT type, name, sql FROM sqlite_master ORDER BY name"


def test_bank(compare: ScenarioComparison, foreign_keys: bool) -> None:
    # Tortoise turns foreign keys on, unless its URL says otherwise.
    env = "env DATABASE=sqlite://bank.db" + ("" if foreign_keys else "?foreign_keys=OFF")

    def scenario(site: ScenarioSite) -> list[str]:
        def run(*commands: str) -> list[str]:
            return [re.sub(r"_\d{14}", "", site.run(f"{env} {command}")) for command in commands]

        shutil.copytree(SCENARIOS / "tortoise", site.folder, dirs_exist_ok=True)
        run(
            "aerich init -t models.CONFIG"
        )  # it opens no database, and `pyrqlite run` warns of that
        outputs = run("aerich init-db", "python work.py fill")
        transfers = site.start(f"{env} python work.py transfers")
        transfers.wait_for("moved")
        site.kill_leader()
        outputs.append(transfers.finish())
        (site.folder / "version").touch()
        outputs += run("aerich migrate --name labels", "aerich upgrade", "python work.py label")
        outputs += [site.query(SCHEMA), *run("aerich downgrade --yes", "aerich heads")]
        (site.folder / "version").unlink()
        return [*outputs, site.query(SCHEMA), *run("python work.py report")]

    *_, upgraded, _, _, downgraded, report = compare(scenario, "bank.db", foreign_keys=foreign_keys)
    assert "city" in upgraded
    assert "city" not in downgraded
    assert report.endswith(" 7\n" if foreign_keys else " 9\n")  # the accounts of a deleted customer
