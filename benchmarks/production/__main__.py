"""`python -m benchmarks.production [--before TREE] [ROW ...]`: one table, with a column for each tree."""

from __future__ import annotations

import argparse
import json
import os
import pkgutil
import subprocess
import sys
import tempfile
from pathlib import Path

from pyrqlite.local_cluster import find_rqlited

_HERE = Path(__file__).resolve().parent
_ROOT = _HERE.parents[1]
_PACKAGES = ("pyrqlite", "django_rqlite", "sqlalchemy_rqlite", "rqlite_embedded")
ROWS = [each.name for each in pkgutil.iter_modules([str(_HERE)]) if not each.name.startswith("_")]


def measure(row: str, tree: Path, binary: Path) -> dict[str, float | str]:
    """Return the figures of a row, measured by the benchmarks of this tree with the packages of `tree`."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        for package in _PACKAGES:
            (folder / package).symlink_to(tree.resolve() / package)
        figures = folder / "figures.json"
        subprocess.run(
            [sys.executable, "-m", "benchmarks.production._worker", row, binary, figures],
            cwd=folder,
            env={**os.environ, "PYTHONPATH": os.pathsep.join([name, str(_ROOT)])},
            stdout=sys.stderr,
            check=True,
        )
        return dict(json.loads(figures.read_text()))


def _cell(value: float | str) -> str:
    if isinstance(value, str):
        return value
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def _print_line(*cells: float | str) -> None:
    print("|", " | ".join(map(_cell, cells)), "|", flush=True)


def main() -> None:
    """Measure the rows that the command line names, or all."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.production")
    parser.add_argument("--before", type=Path, metavar="TREE", help="a checkout to compare with")
    parser.add_argument("rows", nargs="*", default=ROWS, metavar="ROW", help=", ".join(ROWS))
    arguments = parser.parse_args()
    if unknown := set(arguments.rows) - set(ROWS):
        parser.error(f"no such row: {', '.join(sorted(unknown))}")
    if arguments.before and not (arguments.before / "pyrqlite").is_dir():
        parser.error(f"{arguments.before} is not a checkout of pyrqlite")
    binary = find_rqlited()
    if binary is None:
        parser.error("rqlited is needed: put it on PATH, or set RQLITED_PATH")
    trees = {"before": arguments.before, "now": _ROOT} if arguments.before else {"now": _ROOT}
    _print_line("row", "figure", *trees)
    _print_line(*["---"] * (2 + len(trees)))
    for row in arguments.rows:
        columns = [measure(row, tree, binary.resolve()) for tree in trees.values()]
        for figure in dict.fromkeys(name for column in reversed(columns) for name in column):
            _print_line(row, figure, *(column.get(figure, "") for column in columns))


if __name__ == "__main__":
    main()
