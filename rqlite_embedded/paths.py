"""Find the SQLite file that a path or a `file:` name stands for."""

import os

_MEMORY = ":memory:"
_FILE = "file:"


def locate(path: str | os.PathLike[str] | None, *, directory: bool) -> str | None:
    """Return the path of the SQLite file to open, or None for a temporary database."""
    name = _MEMORY if path is None else os.fspath(path)
    if name.startswith(_FILE):
        name = name.removeprefix(_FILE).partition("?")[0]
        directory = False

    if name == _MEMORY:
        return None
    if directory:
        _make_directory(name)
        return os.path.join(name, "db.sqlite")
    return name


def _make_directory(name: str) -> None:
    """Create a directory and fsync its parent, so that the directory survives a power loss."""
    if os.path.isdir(name):
        return

    parent = os.path.dirname(os.path.abspath(name))
    _make_directory(parent)
    os.makedirs(name, exist_ok=True)

    if os.name == "nt":
        return  # Windows cannot open directories, and NTFS journals their changes anyway
    descriptor = os.open(parent, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
