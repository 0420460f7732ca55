"""Test selection: `--cases` partitions the suite, and rqlited replaces the embedded server."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

TESTS = """
import pytest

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

LOGGED_IMPORT = """
import os

with open(os.environ["PYTEST_XDIST_WORKER"], "a") as log:
    print(__name__, file=log)

def test(): ...
"""


def run_pytest(folder: Path, *arguments: str, rqlited: str = "") -> str:
    """Run pytest with this suite's plugins, and return its output."""
    environment = {
        **os.environ,
        "PATH": "",
        "RQLITED_PATH": rqlited,
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "PYTHONPATH": str(Path(__file__).parents[2]),
    }
    command = [sys.executable, "-m", "pytest", "-ptests.conftest", "-qWignore", *arguments]
    return subprocess.check_output(command, cwd=folder, env=environment, text=True)


def collect(folder: Path, *arguments: str, rqlited: str = "") -> tuple[set[str], str]:
    """Return the selected test names and pytest's output."""
    (folder / "test_some.py").write_text(TESTS)
    printed = run_pytest(folder, "--co", *arguments, rqlited=rqlited)
    return {line.split("::")[1] for line in printed.splitlines() if "::" in line}, printed


def test_cases_option_partitions_the_tests(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths = test_some.py test_other.py")
    (tmp_path / "test_other.py").write_text("def test_other(): ...")
    (tmp_path / "conftest.py").write_text(
        "from tests.support import selection\nselection.MAIN_TESTS = ['test_some.py']"
    )

    one, printed = collect(tmp_path, "--cases=one", "--main")
    others, _ = collect(tmp_path, "--cases=others", "-prandom_order", "--random-order")

    assert (len(one), len(others), len(one | others)) == (4, 6, 10)
    assert {"test_alone", "test_other"} < others
    assert {"test_whole[0]", "test_whole[1]", "test_on[embedded]"} < one
    assert "2 (no rqlited on PATH or in RQLITED_PATH), 1 (no moon)" in printed


def test_long_lists_of_cases_are_sampled(tmp_path: Path) -> None:
    (tmp_path / "test_some.py").write_text(TESTS.replace("(5)", "(100)").replace("(2)", "(50)"))
    printed = run_pytest(tmp_path, "--co", "--cases=others")

    assert printed.count("test_sampled[") in (20, 21)  # it may add the case of `--cases=one`
    assert printed.count("test_whole[") == 50


@pytest.mark.parametrize(
    ("marks", "server"), [("not slow", "rqlited"), ("not rqlited", "embedded")]
)
def test_only_one_server_variant_is_selected(tmp_path: Path, marks: str, server: str) -> None:
    chosen, _ = collect(tmp_path, "-m", marks, "-k", "test_on", rqlited=sys.executable)
    assert chosen == {f"test_on[{server}]"}


def test_only_rqlited_option(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    chosen, _ = collect(tmp_path, "--only-rqlited", rqlited=sys.executable)
    assert chosen == {"test_real"}

    with pytest.raises(subprocess.CalledProcessError):
        collect(tmp_path, "--only-rqlited")
    assert "put it on PATH or set RQLITED_PATH" in capfd.readouterr().err


def test_main_option_replaces_only_the_default_paths(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths = test_some.py")
    (tmp_path / "conftest.py").write_text(
        "from tests.support import selection\nselection.MAIN_TESTS = ['test_some.py::test_on']"
    )

    main, printed = collect(tmp_path, "--main")
    named, _ = collect(tmp_path, "--main", "test_some.py::test_alone")

    assert main == {"test_on[embedded]"}
    assert "`make check` runs all but the slow tests" in printed
    assert named == {"test_alone"}


def test_workers_start_in_different_directories(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths = b a")
    for name in "ab":
        (tmp_path / name).mkdir()
        (tmp_path / name / f"test_{name}.py").write_text(LOGGED_IMPORT)

    printed = run_pytest(tmp_path, "-pxdist", "-n2")

    assert "2 passed" in printed
    assert (tmp_path / "gw0").read_text().split() == ["test_b", "test_a"]
    assert (tmp_path / "gw1").read_text().split() == ["test_a", "test_b"]
