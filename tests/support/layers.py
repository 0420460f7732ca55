"""The driver's layers, and a scanner for the imports between its modules.

`tests/unit/test_layers.py` enforces the layers, and `docs/draw_architecture.py` draws them.
"""

import ast
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Literal, NamedTuple

from tests import ROOT

DRIVER = ROOT / "pyrqlite"

# The modules and packages in each layer, lowest layer first. A module may import only from its own
# layer and lower layers.
CORE = {
    "basics": "_runtime errors types row node selectors events _options options",
    "_sql": "_sql sql",
    "_protocol": "_protocol",
    "_plan": "_plan",
    "_sandbox": "_sandbox",
    "_transport": "_transport",
    "_cluster": "_cluster",
    "_database": "_database",
    "_transaction": "_transaction",
    "_engine": "_engine",
    "runners": "_runner",
    "connections": "_base connection cursor aio __init__",
}
OPTIONAL_FEATURES = {
    "_feed": "_feed feed aio/feed",
    "_replica": "_replica replica aio/replica",
    "_client_objects": "_client_objects",
    "admin": "admin aio/admin",
    "_facade": "_facade sqlite3",
    "version_2": "_version2 dbapi2 connections cursors constants exceptions extensions",
    "contrib": "contrib hooks",
    "test_tools": "local_cluster pytest_plugin",
    "_cli": "_cli __main__ dbshell",
}
_LAYER_OF = {
    name: layer for layer, names in (CORE | OPTIONAL_FEATURES).items() for name in names.split()
}

When = Literal["at import", "in a function", "for types"]


class Import(NamedTuple):
    """An import between two modules, named by package-relative paths without `.py`."""

    source: str
    target: str
    when: When


def layer_of(module: str) -> str:
    """Return a driver module's layer. Raises KeyError if the module is not assigned to a layer."""
    return _LAYER_OF.get(module) or _LAYER_OF[module.partition("/")[0]]


def modules_of(package: Path) -> dict[str, Path]:
    """Map a package's module names to their files."""
    files = sorted(package.rglob("*.py"))
    return {file.relative_to(package).with_suffix("").as_posix(): file for file in files}


@cache
def imports_of(package: Path) -> list[Import]:
    """Return all imports between modules in `package`."""
    modules, found = modules_of(package), []
    for source, file in modules.items():
        for dotted, when in _imported_names(ast.parse(file.read_text(encoding="utf-8"))):
            root, *parts = dotted.split(".")
            # The last part is a module, a package, or a name in one of these.
            paths = parts, [*parts, "__init__"], parts[:-1], [*parts[:-1], "__init__"]
            target = next((path for path in map("/".join, paths) if path in modules), source)
            if root == package.name and target != source:
                found.append(Import(source, target, when))
    return found


def _imported_names(node: ast.AST, when: When = "at import") -> Iterator[tuple[str, When]]:
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.ImportFrom):
            if child.level:
                raise ValueError(f"write an absolute import for: {ast.unparse(child)}")
            yield from ((f"{child.module}.{alias.name}", when) for alias in child.names)
        elif isinstance(child, ast.Import):
            yield from ((alias.name, when) for alias in child.names)
        elif isinstance(child, ast.If) and ast.unparse(child.test) == "TYPE_CHECKING":
            yield from _imported_names(child, "for types")
        elif isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef):
            yield from _imported_names(child, "in a function")
        elif not isinstance(child, ast.expr):
            yield from _imported_names(child, when)
