"""The buku bookmark manager, whose searches call a Python function from SQL."""

import pytest

from tests.conformance.programs.running import ScenarioComparison, ScenarioSite

pytest.importorskip("buku")
pytestmark = pytest.mark.cluster

BUKU = "env XDG_DATA_HOME=. buku --nostdin --np --nc --offline"


def test_bookmarks(compare: ScenarioComparison, foreign_keys: bool) -> None:
    def scenario(site: ScenarioSite) -> list[str]:
        def run(*commands: str) -> list[str]:
            return [site.run(f"{BUKU} {command}") for command in commands]

        links = [
            f"- [Café {n}](https://example.org/{n}) <!-- TAGS: t{n % 3} -->" for n in range(30)
        ]
        (site.folder / "links.md").write_text("\n".join(links))
        outputs = run("--tacit --import links.md", "--add https://example.com/ sea,t1 --title Sea")
        site.kill_leader()
        return outputs + run(
            "--update 2 --tag + night --comment 'a garden'",
            "--tacit --delete 5",
            "--sany garden sea",
            "--sreg 'org/1.$'",
            "--stag 't1 + night'",
            "--print --json",
        )

    *_, words, pattern, _, everything = compare(
        scenario, "buku/bookmarks.db", foreign_keys=foreign_keys
    )
    assert [words.count("https:"), pattern.count("https:"), everything.count("https:")] == [
        2,
        10,
        30,
    ]
