"""Set up the Roundup issue tracker and create issues."""

import pytest

from tests.conformance.programs.running import ScenarioComparison, ScenarioSite

pytest.importorskip("roundup")
pytestmark = pytest.mark.cluster

ADMIN = "roundup-admin -i tracker"
SETTINGS = (
    "tracker_web=http://localhost/t/,mail_domain=example.org,mail_host=localhost,indexer=native-fts"
)
SEARCH = """python -c "
from roundup import instance
database = instance.open('tracker').open('admin')
print(sorted(database.indexer.search(['garden'], database.issue)))" """


def test_issues(compare: ScenarioComparison, foreign_keys: bool) -> None:
    def scenario(site: ScenarioSite) -> list[str]:
        def run(*commands: str) -> str:
            (site.folder / "commands").write_text("\n".join([*commands, "commit", "exit\n"]))
            return site.run(f"{ADMIN} <commands")

        site.run(f"{ADMIN} install classic sqlite {SETTINGS}")
        site.run(f"{ADMIN} initialise secret")
        outputs = [run(*(f"create issue title='garden {n}' priority=bug" for n in range(5)))]
        site.kill_leader()
        changes = ["set issue2 status=resolved title=sea nosy=+admin", "retire issue3", "commit"]
        outputs.append(run(*changes, "create issue title=lost", "rollback", "find issue status=1"))
        return [*outputs, run("table issue id,title,status,nosy"), site.run(SEARCH)]

    *_, table, found = compare(scenario, "tracker/db/db", foreign_keys=foreign_keys)
    assert "sea" in table
    assert "lost" not in table
    assert "'5'" in found
