"""Install the Tryton ERP, which checks the schema before each of its 800 columns, and serve users."""

import shlex

import pytest

from tests.conformance.programs.running import SCENARIOS, ScenarioComparison, ScenarioSite
from tests.support.rqlited import free_port

pytest.importorskip("trytond")
pytestmark = pytest.mark.cluster

SETTINGS = """
[database]
path = {folder}/data
[web]
listen = 127.0.0.1:{port}
"""
ADMIN = "env TRYTONPASSFILE=password trytond-admin -c trytond.conf -d shop"
DEFINITIONS = "SELECT rtrim(sql) FROM sqlite_master WHERE name NOT GLOB 'sqlite_*' ORDER BY name"
USERS = shlex.quote(str(SCENARIOS / "tryton_users.py"))


def test_installation_and_users(compare: ScenarioComparison) -> None:
    def scenario(site: ScenarioSite) -> list[str]:
        port = free_port()
        (site.folder / "trytond.conf").write_text(SETTINGS.format(folder=site.folder, port=port))
        (site.folder / "password").write_text("correct horse battery")
        site.query("VACUUM")  # Tryton requires the file to exist

        site.run(f"{ADMIN} --all --email admin@example.org", seconds=1200)
        site.run(f"{ADMIN} --update party --activate-dependencies", seconds=1200)

        server = site.start("trytond -v -c trytond.conf -d shop")
        server.wait_for("Running on")
        users = site.start(f"python {USERS} {port}", redirect=False)
        users.wait_for("halfway")
        site.kill_leader()

        return [
            users.finish(),
            site.query("SELECT count(DISTINCT code) FROM party_party"),
            site.query("SELECT name, state FROM ir_module ORDER BY name"),
            site.query(DEFINITIONS),
        ]

    parties, codes, *_ = compare(scenario, "data/shop.sqlite")
    assert "dan 7 ['dan town']" in parties
    assert codes == "(32,)\n"
