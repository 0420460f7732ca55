"""On Python 3.15, the command imports lazily, and changes nothing for anyone else."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(sys.version_info < (3, 15), reason="needs lazy imports")

REPORT = "import atexit, sys; atexit.register(lambda: print(sys.get_lazy_imports()));"
COMMAND = "from pyrqlite.__main__ import main; main()"


def output(code, *arguments):
    command = [sys.executable, "-c", REPORT + code, *arguments]
    return subprocess.check_output(command, text=True, timeout=60).split()


def test_shell_imports_lazily():
    assert output(COMMAND, "shell", "--mode=list", ":memory:", "SELECT 7")[-2:] == ["7", "all"]


def test_run_imports_eagerly():
    assert output(COMMAND, "run", "--help")[-1] == "normal"


def test_importers_keep_their_mode():
    assert output("import pyrqlite.__main__, pyrqlite._cli") == ["normal"]


def test_public_names_are_resolved_under_lazy_imports():
    code = (
        "sys.set_lazy_imports('all'); import pyrqlite;"
        "print(*[type(getattr(pyrqlite, name)).__name__ for name in pyrqlite.__all__])"
    )
    assert "lazy_import" not in output(code)
