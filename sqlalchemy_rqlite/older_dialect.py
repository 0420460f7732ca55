"""Detect a conflicting installation of the older `sqlalchemy-rqlite` distribution.

Both distributions install a `sqlalchemy_rqlite` package, so they overwrite each other's files.
"""

from importlib.metadata import PackageNotFoundError, version

OLDER = "sqlalchemy-rqlite"


def refuse_older_dialect() -> None:
    """Raise ImportError if a `sqlalchemy-rqlite` distribution older than version 3 is installed."""
    try:
        installed = version(OLDER)
    except PackageNotFoundError:
        return

    major_version = int(installed.partition(".")[0])
    if major_version < 3:
        raise ImportError(
            f"{OLDER} {installed} is installed and conflicts with the dialect included in pyrqlite. "
            f"Run: pip uninstall {OLDER}; then, in your clone of pyrqlite: "
            "pip install --force-reinstall --no-deps ."
        )
