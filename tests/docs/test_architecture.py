"""The diagram and the file names in the architecture page match the code."""

import ast
import re

import pytest

from docs.draw_architecture import PICTURE, draw
from tests import ROOT
from tests.support.layers import DRIVER

TEXT = PICTURE.with_name("architecture.md").read_text()


def test_diagram_matches_the_imports() -> None:
    assert draw() == PICTURE.read_text(), "run: python -m docs.draw_architecture"


@pytest.mark.parametrize("name", sorted(set(re.findall(r"`([\w/]+\.py)`", TEXT))))
def test_files_exist(name: str) -> None:
    outside_driver = ("docs/", "tests/", "django_rqlite/", "sqlalchemy_rqlite/")
    folder = DRIVER.parent if name.startswith(outside_driver) else DRIVER
    assert (folder / name).exists()


def test_each_package_lists_its_modules() -> None:
    missing = []
    for package in (file.parent for file in ROOT.glob("*rqlite*/**/__init__.py")):
        listing = ast.get_docstring(ast.parse((package / "__init__.py").read_text("utf-8"))) or ""
        for path in [*package.glob("*.py"), *(file.parent for file in package.glob("*/*.py"))]:
            # A name is in backticks, begins a row of a table, or is written as a path.
            pattern = rf"(?m)`([\w.]+\.)?{path.stem}`|(^|\| |  ){path.stem}(  | \||$)|\b{path.stem}(\.py|/)"
            if not path.stem.startswith("__") and not re.search(pattern, listing):
                missing.append(path.relative_to(ROOT).as_posix())

    assert missing == []
