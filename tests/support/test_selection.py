"""Test selection: `--cases` and markers choose the tests, and rqlited replaces the embedded server."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests import ROOT

TESTS = """
import pytest

pytestmark = pytest.mark.main

@pytest.mark.parametrize("n", range(5))
def test_sampled(n): ...

@pytest.mark.every_case
@pytest.mark.parametrize("n", range(2))
def test_whole(n): ...

@pytest.mark.own_process
def test_alone(): ...

def test_on(server): ...

def test_real(rqlited_node): ...

@pytest.mark.skipif(True, reason="no moon")
def test_moon(): ...
"""


def run_pytest(folder: Path, *arguments: str, rqlited: str = "") -> str:
    """Run pytest with this suite's plugins, and return its output."""
    environment = {
        **os.environ,
        "PATH": "",
        "RQLITED_PATH": rqlited,
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "PYTHONPATH": str(ROOT),
    }
    command = [sys.executable, "-m", "pytest", "-ptests.conftest", "-qWignore", *arguments]
    return subprocess.check_output(command, cwd=folder, env=environment, text=True)


def collect(folder: Path, *arguments: str, rqlited: str = "") -> tuple[set[str], str]:
    """Return the selected test names and pytest's output."""
    (folder / "test_some.py").write_text(TESTS)
    printed = run_pytest(folder, "--co", *arguments, rqlited=rqlited)
    return {line.split("::")[1] for line in printed.splitlines() if "::" in line}, printed


def test_cases_option_partitions_the_tests(tmp_path: Path) -> None:
    (tmp_path / "test_other.py").write_text("def test_other(): ...")

    one, printed = collect(tmp_path, "--cases=one", "-m", "main")
    shuffled, _ = collect(tmp_path, "--cases=one", "-m", "main", "-prandom_order", "--random-order")
    every, _ = collect(tmp_path)

    assert (len(one), len(every)) == (4, 10)
    assert one == shuffled
    assert {"test_alone", "test_other"} < every - one
    assert {"test_whole[0]", "test_whole[1]", "test_on[embedded]"} < one
    assert "2 (no rqlited on PATH or in RQLITED_PATH), 1 (no moon)" in printed


def test_cases_option_takes_a_number(tmp_path: Path) -> None:
    chosen, printed = collect(tmp_path, "--cases=3")

    assert printed.count("test_sampled[") == 3
    assert {"test_whole[0]", "test_whole[1]", "test_alone"} < chosen


@pytest.mark.parametrize(
    ("marks", "server"), [("not slow", "rqlited"), ("not rqlited", "embedded")]
)
def test_only_one_server_variant_is_selected(tmp_path: Path, marks: str, server: str) -> None:
    chosen, _ = collect(tmp_path, "-m", marks, "-k", "test_on", rqlited=sys.executable)
    assert chosen == {f"test_on[{server}]"}


def test_only_rqlited_marker(tmp_path: Path) -> None:
    chosen, _ = collect(tmp_path, "-m", "only_rqlited", rqlited=sys.executable)
    assert chosen == {"test_real"}

    with pytest.raises(subprocess.CalledProcessError) as failure:
        collect(tmp_path, "-m", "only_rqlited")
    assert "no rqlited on PATH or in RQLITED_PATH" in failure.value.output


def test_main_marker_imports_no_other_module(tmp_path: Path) -> None:
    (tmp_path / "test_other.py").write_text("import missing_package")

    main, printed = collect(tmp_path, "-m", "main and not every_case", "-k", "test_on")

    assert main == {"test_on[embedded]"}
    assert "`make check` runs all but the slow tests" in printed
