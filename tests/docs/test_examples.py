"""Run the documentation's examples, and check its options table against the driver."""

import dataclasses
import os
import re
import subprocess
import sys
from itertools import takewhile
from pathlib import Path
from typing import Any

import pytest

from pyrqlite.local_cluster import find_rqlited
from pyrqlite.options import Options
from tests.docs.examples import blocks, run
from tests.docs.page_lists import CLUSTER_TASKS, PAGES, ROOT, TASKS
from tests.support.pages import TUTORIAL, Step, reader, steps, track, tracks

# `make test` does not install these packages.
PACKAGES = {"errors.md": "opentelemetry.sdk", "values.md": "polars"}


@pytest.mark.parametrize(
    "page", [page for page in PAGES if blocks(page)], ids=lambda page: page.name
)
@pytest.mark.main
@pytest.mark.every_case
def test_examples_run(page: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if page.name in PACKAGES:
        pytest.importorskip(PACKAGES[page.name])
    monkeypatch.chdir(tmp_path)
    run(page)


@pytest.mark.slow
@pytest.mark.cluster
def test_examples_with_extra_requirements(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Blocks marked `py` have extra requirements, so the ordinary run skips them."""
    monkeypatch.chdir(tmp_path)
    page = Path("cluster.md")
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    page.write_text(text.replace("```py\n", "```python\n"), encoding="utf-8")
    run(page)


def procedures(pages: list[Path]) -> list[Any]:
    """Return the steps of each page, and of each of the tutorial's tracks, as test parameters."""
    found = [pytest.param(steps(page), id=page.stem) for page in pages if page != TUTORIAL]
    if TUTORIAL in pages:
        for heading in tracks():
            name = "-".join(re.findall(r"\w+", f"tutorial {heading.lower()}"))
            found.append(pytest.param(track(heading), id=name))
    return found


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="the pages' commands are for a POSIX shell")
@pytest.mark.parametrize(
    "procedure",
    # If rqlited is installed, test_all_steps covers the cluster pages.
    procedures([page for page in TASKS if page not in CLUSTER_TASKS or find_rqlited() is None]),
)
def test_steps_that_need_no_rqlited(
    procedure: list[Step], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with reader(tmp_path) as follower:
        for step in takewhile(lambda step: not step.needs_rqlited, procedure):
            follower.follow(step)


@pytest.mark.slow
@pytest.mark.cluster
@pytest.mark.parametrize("procedure", procedures(CLUSTER_TASKS))
def test_all_steps(procedure: list[Step], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with reader(tmp_path) as follower:
        if not any(step.starts_rqlited for step in procedure):  # it assumes a cluster
            needs_three = any("localhost:4003" in step.text for step in procedure)
            follower.start_cluster(3 if needs_three else 1)
        for step in procedure:
            follower.follow(step)


@pytest.mark.main
def test_readme_examples_can_be_pasted_at_the_prompt(tmp_path: Path) -> None:
    pasted = "\n".join(blocks(ROOT / "README.md")) + "\n"
    finished = subprocess.run(
        [sys.executable, "-i"],
        input=pasted,
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=120,
    )

    assert "Error" not in finished.stderr
    assert "Sirius -1.46\n1\n" in finished.stdout


def option_rows() -> str:
    rows = []
    for field in dataclasses.fields(Options):
        meaning = field.metadata["doc"].replace("|", "\\|")
        rows.append(f"| `{field.name}` | {meaning} | `{field.default!r}` |\n")
    return "".join(rows)


@pytest.mark.main
def test_options_are_documented() -> None:
    page = (ROOT / "docs" / "connecting.md").read_text()
    table = page.partition("<!-- options -->\n")[2].partition("<!-- end of options -->")[0]
    rows = [line for line in table.splitlines() if line.startswith("| `")]
    assert sorted(rows) == sorted(option_rows().splitlines())


def test_options_of_the_frameworks_are_documented() -> None:
    pytest.importorskip("django")
    from django_rqlite.settings import BACKEND_OPTIONS, TRANSACTION_MODES

    page = (ROOT / "docs" / "connecting.md").read_text()
    section = page.partition("### Options of the frameworks")[2].partition("\n## ")[0]
    first_cells = " ".join(re.findall(r"^\| (`.*?`) \|", section, re.MULTILINE))
    assert set(re.findall(r"\w+", first_cells)) == {*BACKEND_OPTIONS, *TRANSACTION_MODES}


@pytest.mark.every_case
@pytest.mark.parametrize("scheme", ["sqlite+rqlite", "rqlite"])
def test_sqlalchemy_fixture_isolates_tests(scheme: str, tmp_path: Path) -> None:
    pytest.importorskip("sqlalchemy")
    [example] = [
        step for step in steps(ROOT / "docs" / "recipes.md") if step.file == "test_authors.py"
    ]
    (tmp_path / "test_authors.py").write_text(example.text.replace("sqlite+rqlite", scheme))

    finished = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-W", "error", "test_authors.py"],
        cwd=tmp_path,
        env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        timeout=120,
    )

    assert "2 passed" in finished.stdout, finished.stdout + finished.stderr
