"""The `llm` command stores and searches embeddings and prompt logs."""

import json
import re
import shutil

import pytest

from tests.conformance.programs.running import SCENARIOS, ScenarioComparison, ScenarioSite

pytest.importorskip("llm")
pytestmark = pytest.mark.cluster

LLM = "env LLM_USER_PATH=. sh -c 'PYTHONPATH=$PYTHONPATH:plugin exec llm \"$@\"' llm"
WORDS = ["sea", "night", "garden", "river", "winter", "café", "stone"]


def install_plugin(site: ScenarioSite) -> None:
    shutil.copytree(SCENARIOS / "llm", site.folder / "plugin")
    (info := site.folder / "plugin" / "llm_tiny-1.dist-info").mkdir()
    (info / "METADATA").write_text("Name: llm-tiny\nVersion: 1\n")
    (info / "entry_points.txt").write_text("[llm]\ntiny = llm_tiny\n")


def test_embeddings(compare: ScenarioComparison, foreign_keys: bool) -> None:
    def scenario(site: ScenarioSite) -> list[str]:
        install_plugin(site)
        notes = [{"id": n, "text": f"{WORDS[n % 7]} {'a' * (n // 7)}"} for n in range(300)]
        (site.folder / "notes.json").write_text(json.dumps(notes))
        site.run(f"{LLM} embed words one -m letters -c 'a stone' --store --metadata '{{\"a\": 1}}'")
        many = site.start(f"{LLM} embed-multi notes notes.json -m letters --store --batch-size 10")
        many.wait_for("Embedding")
        site.kill_leader()
        many.finish()
        return [
            site.run(f"{LLM} similar notes -c 'winter garden' -n 5"),
            site.run(f"{LLM} similar notes 17 --prefix 2"),
            site.run(f"{LLM} collections list"),
            site.run(f"{LLM} collections delete words"),
            site.query("SELECT id, embedding, content, content_hash, metadata FROM embeddings"),
            site.query("SELECT type, name, sql FROM sqlite_master ORDER BY name"),
        ]

    similar, *_, rows, _ = compare(scenario, "embeddings.db", foreign_keys=foreign_keys)
    assert (similar.count("score"), rows.count("\n")) == (5, 300)


def test_logs(compare: ScenarioComparison, foreign_keys: bool) -> None:
    def scenario(site: ScenarioSite) -> list[str]:
        install_plugin(site)
        (site.folder / "poem.txt").write_text("the sea at night")
        outputs = [site.run(f"{LLM} -m echo -f poem.txt -s 'be short' 'a garden' </dev/null")]
        site.kill_leader()
        outputs += [
            site.run(f"{LLM} --continue 'a river' </dev/null"),
            site.run(f"{LLM} logs"),
            site.run(f"{LLM} logs -q river --short"),
            site.run(f"{LLM} fragments"),
            site.query("SELECT type, name, sql FROM sqlite_master ORDER BY name"),
        ]
        times_and_ids = r"\d{4}-\d\d-\d\d[T ][\d:.+]+|\b[0-9a-z]{26}\b"
        return [re.sub(times_and_ids, "", text) for text in outputs]

    _, continued, _, found, *_ = compare(scenario, "logs.db", foreign_keys=foreign_keys)
    assert "A RIVER (4 messages)" in continued
    assert "a river" in found
    assert "a garden" not in found
