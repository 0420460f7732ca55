"""The pytest plugins must be cheap to import, because pytest loads them in every project."""

import ast
import configparser
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pyrqlite
from tests import ROOT


def output(script: str) -> list[str]:
    command = [sys.executable, "-c", script]
    return subprocess.check_output(command, cwd=ROOT, text=True, timeout=60).split()


def test_the_plugins_import_only_themselves() -> None:
    setup = configparser.ConfigParser()
    setup.read(ROOT / "setup.cfg")
    lines = setup["options.entry_points"]["pytest11"].strip().splitlines()
    plugins = {line.split()[-1] for line in lines}
    loaded = output(
        "import contextvars, sys, pytest;"
        f"before = {{*sys.modules}}; import {', '.join(plugins)};"
        "print(*sys.modules.keys() - before)"
    )
    packages = {plugin.partition(".")[0] for plugin in plugins}
    # `fork_safety` guards lazy imports against forks, so it cannot be lazy.
    assert set(loaded) == plugins | packages | {
        "pyrqlite._runtime",
        "pyrqlite._runtime.fork_safety",
    }


def test_lazy_names_are_those_that_type_checkers_see() -> None:
    for node in ast.walk(ast.parse(Path(pyrqlite.__file__).read_text())):
        if isinstance(node, ast.ImportFrom) and node.module and "pyrqlite" in node.module:
            module = import_module(node.module)
            for alias in node.names:
                assert getattr(pyrqlite, alias.asname or alias.name) is getattr(module, alias.name)


def test_the_package_looks_complete_before_its_first_use() -> None:
    script = (
        "import pyrqlite as p; print('connect' in dir(p), p.errors.__name__, hasattr(p, 'nothing'))"
    )
    assert output(script) == ["True", "pyrqlite.errors", "False"]
