"""IPython keeps its input history across sessions."""

import pytest

from tests.conformance.programs.running import ScenarioComparison, ScenarioSite

pytest.importorskip("IPython")
pytestmark = pytest.mark.cluster

IPYTHON = "env IPYTHONDIR=. ipython --no-banner --simple-prompt --HistoryManager.db_log_output=True"


def test_history(compare: ScenarioComparison, foreign_keys: bool) -> None:
    def scenario(site: ScenarioSite) -> list[str]:
        (site.folder / "first").write_text("".join(f"'Zoë' * {n}\n" for n in range(40)))
        (site.folder / "second").write_text(
            "%history -n -o ~1/1-40\n%history -u -g *3?\n%rerun ~1/3\n"
            "[type(each) for each in get_ipython().history_manager.get_session_info(-1)]\n"
        )
        first = site.start(f"{IPYTHON} <first")
        first.wait_for("Out[2]")
        site.kill_leader()
        first.finish()
        return [site.run(f"{IPYTHON} <second"), site.query("SELECT * FROM history")]

    shown, _ = compare(scenario, "profile_default/history.sqlite", foreign_keys=foreign_keys)
    assert "1/40: 'Zoë' * 39" in shown
    assert shown.count("datetime.datetime") == 2
