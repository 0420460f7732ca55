"""Tests get their helpers from their own folder, a folder above it, or `tests/support`.

The source is searched as text, so that programs and module names in strings count too.
"""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests import ROOT
from tests.support.project_files import project_files

_FROM_IMPORT = re.compile(r"from (tests[\w.]*|\.[\w.]*) import (\([^)]*\)|[\w, ]+)")
_DOTTED_NAME = re.compile(r"tests(?<![\w.]tests)(?:\.\w+)+")
# These suites are started with `python -m`, to record their queries.
PROGRAMS = {
    (
        "tests/integration/driver/costs/test_queries_cost_as_in_sqlite.py",
        "tests/conformance/django_suite.py",
    ),
    (
        "tests/integration/driver/costs/test_queries_cost_as_in_sqlite.py",
        "tests/conformance/sqlalchemy_suite/upstream.py",
    ),
}


def names_in(file: Path, source: str) -> Iterator[str]:
    """Yield the absolute, dotted names that may refer to something under `tests`."""
    yield from _DOTTED_NAME.findall(source)

    for module, names in _FROM_IMPORT.findall(source):
        level = len(module) - len(module.lstrip("."))
        if level:
            module = ".".join([*file.parts[:-level], module[level:]]).strip(".")
        for name in re.findall(r"\w+", names):
            yield f"{module}.{name}"


def file_of(name: str) -> Path | None:
    """Return the file under `tests` that defines a dotted name, or None."""
    parts = name.split(".")
    while len(parts) > 1 and parts[0] == "tests":
        for file in (Path(*parts).with_suffix(".py"), Path(*parts, "__init__.py")):
            if (ROOT / file).exists():
                return file
        parts.pop()
    return None


def owner_of(helper: Path) -> Path:
    """Return the nearest folder with tests. A folder that has only helpers belongs to it."""
    return next(
        folder
        for folder in helper.parents
        if any((ROOT / folder).glob("*test*.py")) or folder.parent.name == "tests"
    )


def forbidden_imports(file: Path, source: str) -> Iterator[Path]:
    for name in set(names_in(file, source)):
        target = file_of(name)
        if target is None or target == file:
            continue

        is_helper = not target.name.startswith(("test_", "conftest"))
        is_shared = target.parts[1] in ("support", "__init__.py")
        is_in_reach = is_shared or file.is_relative_to(owner_of(target))
        if not (is_helper and is_in_reach):
            yield target


def test_shared_helpers_live_in_support() -> None:
    found = set()
    for file in project_files(ROOT):
        if file.suffix == ".py" and ROOT / file != Path(__file__):
            for target in forbidden_imports(file, (ROOT / file).read_text(encoding="utf-8")):
                found.add((file.as_posix(), target.as_posix()))

    assert found == PROGRAMS


@pytest.mark.parametrize(
    ("file", "source"),
    [
        (
            "tests/conformance/model/new.py",
            "from tests.conformance.model.test_programs import helper",
        ),
        ("tests/conformance/model/new.py", "from tests.conformance.model import (run, conftest)"),
        ("tests/conformance/model/new.py", "from .conftest import helper"),
        ("tests/integration/driver/costs/new.py", "from ..values import queries"),
        ("tests/support/new.py", "import tests.conformance.model.run"),
        ("benchmarks/new.py", "import_module('tests.conformance.model.run')"),
    ],
)
def test_forbidden_import_is_found(file: str, source: str) -> None:
    assert list(forbidden_imports(Path(file), source))
