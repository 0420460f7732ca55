"""List the project's source files, ignoring logs, caches and virtual environments in the tree.

This does not ask git, because a downloaded archive has no repository.
"""

from collections.abc import Iterator
from pathlib import Path

_PACKAGES = ("pyrqlite", "rqlite_embedded", "sqlalchemy_rqlite", "django_rqlite")
_FOLDERS = (*_PACKAGES, ".github", "benchmarks", "docs", "examples", "tests")
_PAGES = ("README.md", "CHANGES.md", "CONTRIBUTING.md", "SECURITY.md", "LICENSE")
_BUILD_FILES = ("Makefile", "constraints.txt", "pyproject.toml", "setup.cfg", "tox.ini")
_SUFFIXES = {
    ".py",
    ".typed",
    ".md",
    ".sh",
    ".yml",
    ".html",
    ".css",
    ".js",
    ".svg",
    ".json",
    ".sqlite",
    ".sqlite-lock",
}


def project_files(root: Path) -> list[Path]:
    """Return the paths of the code, documentation and build files, relative to `root`."""
    nested = (file.relative_to(root) for name in _FOLDERS for file in files_under(root / name))
    return [*map(Path, _PAGES + _BUILD_FILES), *nested]


def files_under(folder: Path) -> Iterator[Path]:
    """Yield the source files in one of the project's folders, recursively."""
    for path in sorted(folder.glob("[!.]*")):
        if path.is_file() and path.suffix in _SUFFIXES:
            yield path
        elif path.is_dir() and not (path / "pyvenv.cfg").exists():
            yield from files_under(path)
