"""A check for the older dialect, the distribution `sqlalchemy-rqlite`.

It installs a package with the same name as this one, so each of them overwrites files of the other.
"""

from __future__ import annotations

from importlib.metadata import PackageNotFoundError, version

OLDER = "sqlalchemy-rqlite"


def refuse_older_dialect() -> None:
    """Raise ImportError if the older distribution is installed too."""
    try:
        found = version(OLDER)
    except PackageNotFoundError:
        return
    if int(found.partition(".")[0]) < 3:
        raise ImportError(
            f"{OLDER} {found} is installed, but pyrqlite has a dialect of its own, and they overwrite each other's "
            f"files. Run: pip uninstall {OLDER}; then, in your clone of pyrqlite: "
            "pip install --force-reinstall --no-deps ."
        )
