"""Run the examples in the docstrings of all four packages. Select a module with `-k MODULE`."""

import doctest
from importlib import import_module
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._sql.statement import parse
from tests import ROOT
from tests.support.sqlite_oracle import schema_from

pytestmark = pytest.mark.main

MODULES = [
    ".".join(file.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
    for package in ("pyrqlite", "rqlite_embedded", "sqlalchemy_rqlite", "django_rqlite")
    for file in sorted((ROOT / package).rglob("*.py"))
    if b">>>" in file.read_bytes()
]


@pytest.mark.every_case
@pytest.mark.parametrize("name", MODULES)
def test_doctests(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for dependency in ("django", "sqlalchemy", "harlequin", "opentelemetry"):
        if dependency in name:
            pytest.importorskip(dependency)
    if name.startswith("django_rqlite"):
        # Configure Django, and replace any server address that an earlier test left behind.
        import_module("tests.support.django_project.databases").use("default", ":memory:")
    module = import_module(name)
    monkeypatch.chdir(tmp_path)
    results = doctest.testmod(
        module,
        verbose=False,
        globs={"pyrqlite": pyrqlite, "parse": parse, "make_schema": schema_from, **vars(module)},
        optionflags=doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE,
    )
    assert results.attempted, "the module contains >>>, but doctest found no example"
    assert not results.failed, "see the captured output"
