"""dbt builds views, tables and an incremental model. One table reads a view with a clock."""

import shutil

import pytest

from tests.conformance.programs.running import SCENARIOS, ScenarioComparison, ScenarioSite

pytest.importorskip("dbt.adapters.sqlite")
pytestmark = pytest.mark.cluster

DBT = "env DO_NOT_TRACK=1 dbt --quiet build"


def test_an_incremental_model(compare: ScenarioComparison, foreign_keys: bool) -> None:
    def scenario(site: ScenarioSite) -> list[str]:
        def build(first: int) -> str:
            rows = [f"{n},shop {n % 3},{n + first}.5,{first}" for n in range(first, first + 20)]
            (site.folder / "seeds/sale.csv").write_text("\n".join(["id,shop,price,batch", *rows]))
            site.run(DBT)
            return site.query("SELECT * FROM history ORDER BY id")

        shutil.copytree(SCENARIOS / "dbt", site.folder, dirs_exist_ok=True)
        (site.folder / "seeds").mkdir()
        first = build(0)
        site.kill_leader()
        return [
            first,
            build(10),
            site.query("SELECT * FROM total ORDER BY shop"),
            site.query("SELECT * FROM overdue ORDER BY id"),
            site.query("SELECT type, name, sql FROM sqlite_master ORDER BY name"),
        ]

    first, second, *_ = compare(scenario, "data/shop.db", foreign_keys=foreign_keys)
    assert (first.count("\n"), second.count("\n"), second.count(", 10)")) == (20, 30, 20)
