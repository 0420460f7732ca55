"""Draws the packages of pyrqlite and their imports into architecture.md: `python docs/draw_architecture.py`."""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from pathlib import Path

DOCS = Path(__file__).parent
PAGE = DOCS / "architecture.md"
DRIVER = DOCS.parent / "pyrqlite"
PICTURE = re.compile(r"```mermaid\n.*?```", re.DOTALL)


def imported_packages() -> dict[str, set[str]]:
    """Return for each private package those that it imports."""
    found: dict[str, set[str]] = defaultdict(set)
    for file in DRIVER.rglob("*.py"):
        owner = file.relative_to(DRIVER).parts[0]
        if owner in (
            "__main__.py",
            "_cli",
            "_facade",
            "_feed",
            "_replica",
            "_client_objects",
            "sqlite3.py",
        ):  # layers on top
            continue
        owner = (
            owner
            if owner.startswith("_") and not owner.endswith(".py")
            else "public modules"
        )
        for node in ast.walk(ast.parse(file.read_text())):
            module = (node.module or "") if isinstance(node, ast.ImportFrom) else ""
            target = module.removeprefix("pyrqlite.").partition(".")[0]
            if (
                module.startswith("pyrqlite._")
                and (DRIVER / target).is_dir()
                and target != owner
            ):
                found[owner].add(target)
    return found


def draw() -> str:
    """Return the picture: an arrow for each import that no longer way implies."""
    direct = imported_packages()

    def reachable(package: str) -> set[str]:
        return direct[package].union(*map(reachable, [*direct[package]]))

    arrows = [
        f"    {package.replace(' ', '_')} --> {target}"
        for package in sorted(direct)
        for target in sorted(direct[package])
        if not any(target in reachable(other) for other in direct[package] - {target})
    ]
    return "\n".join(["```mermaid", "flowchart TB", *arrows, "```"])


if __name__ == "__main__":
    PAGE.write_text(PICTURE.sub(lambda _: draw(), PAGE.read_text()))
