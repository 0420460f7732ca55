"""The API reference lists exactly the public names."""

import asyncio
import inspect
import re
from importlib import import_module
from pkgutil import resolve_name, walk_packages

import pytest

import pyrqlite
import rqlite_embedded
from pyrqlite import aio
from tests import ROOT
from tests.docs.page_lists import DOCS

PAGE = (ROOT / "docs/api.md").read_text()
DOCUMENTED = re.findall(r"^(?:\.\. \w+::| +) (pyrqlite\.[\w.]+)$", PAGE, re.MULTILINE)
WITH_MEMBERS = re.findall(r"autoclass:: (\S+)\n +:members:", PAGE)
# The `sqlite3` and version 2 interfaces are documented on separate pages.
KEPT = {"sqlite3", "dbapi2", "connections", "cursors", "constants", "exceptions", "extensions"}
INTERNAL = {"dbshell", "hooks"}
# These import the package of the same name.
OPTIONAL = {"harlequin", "opentelemetry"}
MODULES = [
    found.name
    for found in walk_packages(pyrqlite.__path__, "pyrqlite.")
    if "._" not in found.name and found.name.split(".")[1] not in KEPT | INTERNAL
]


@pytest.mark.parametrize("module", ["pyrqlite", *MODULES])
def test_page_lists_all_module_exports(module: str) -> None:
    package, _, last = module.rpartition(".")
    if last in OPTIONAL:
        pytest.importorskip(last)
    exported = set(import_module(module).__all__)
    by_its_package = set(import_module(package).__all__) if package else set()
    documented = {
        name.rpartition(".")[2] for name in DOCUMENTED if name.rpartition(".")[0] == module
    }
    if not hasattr(import_module(module), "__path__"):
        exported -= by_its_package
    assert documented == exported


@pytest.mark.parametrize("name", WITH_MEMBERS)
def test_methods_have_docstrings(name: str) -> None:
    """The reference omits methods without a docstring."""
    members = inspect.getmembers(
        resolve_name(name),
        lambda member: inspect.isfunction(member) or isinstance(member, property),
    )
    assert [key for key, member in members if key[0] != "_" and not inspect.getdoc(member)] == []


@pytest.mark.parametrize("framework", ["django", "sqlalchemy"])
def test_page_lists_all_framework_exports(framework: str) -> None:
    pytest.importorskip(framework)
    package = f"{framework}_rqlite"
    module = import_module(package)
    own = {name for name in module.__all__ if getattr(module, name).__module__.startswith(package)}
    assert set(re.findall(rf":: {package}\.(\w+)$", PAGE, re.MULTILINE)) == own


def test_page_lists_the_embedded_servers_exports() -> None:
    documented = re.findall(r":: rqlite_embedded\.(\w+)$", PAGE, re.MULTILINE)
    assert set(documented) == set(rqlite_embedded.__all__)


def test_page_has_every_name_that_the_manual_uses() -> None:
    package = r"(?:pyrqlite|rqlite_embedded|django_rqlite|sqlalchemy_rqlite)"
    documented = set(re.findall(rf"^(?:\.\. \w+::| +) ({package}[\w.]+)", PAGE, re.MULTILINE))
    pages = {ROOT / "README.md", *DOCS.glob("*.md")} - {DOCS / "api.md", DOCS / "upgrade-from-2.md"}
    manual = "\n".join(page.read_text(encoding="utf-8") for page in pages)

    used = set(re.findall(rf"\b{package}(?:\.\w+)+", manual))
    for module, names in re.findall(rf"^from ({package}[\w.]*) import ([\w, ]+)", manual, re.M):
        used |= {f"{module}.{name.strip()}" for name in names.split(",")}
    for module in ("pyrqlite.pytest_plugin", "rqlite_embedded.pytest_plugin"):
        fixtures = [name for name in vars(import_module(module)) if name.startswith("rqlite_")]
        used |= {f"{module}.{name}" for name in fixtures}

    # A name counts if it is documented, or is a module or a member of something that is.
    missing = {
        name
        for name in used
        if not any(
            f"{known}.".startswith(f"{name}.") or name.startswith(f"{known}.")
            for known in documented
        )
    }
    assert missing == {
        "django_rqlite.base",  # a Django backend
        "django_rqlite.sqlite3",  # another
        "pyrqlite.dbapi2",  # it has a page of its own
        "rqlite_embedded.fatal",  # a logger
    }


def test_connections_expose_only_the_documented_api() -> None:
    def undocumented(connection: object) -> set[str]:
        names = {name for name in dir(connection) if not name.startswith("_")}
        members = {name: getattr(type(connection), name, None) for name in names}
        return {
            name
            for name, member in members.items()
            if member is None or ":meta private:" in (inspect.getdoc(member) or "")
        } - {"messages", "options", "row_factory"}  # documented by comments in __init__

    async def check() -> None:
        blocking, awaited = pyrqlite.connect(":memory:"), await aio.connect(":memory:")
        blocking.close()
        await awaited.close()
        assert undocumented(blocking) == undocumented(awaited) == set()

    asyncio.run(check())
