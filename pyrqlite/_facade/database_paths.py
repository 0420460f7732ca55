"""The names of databases that `sqlite3.connect` takes, and which files are redirected to a cluster."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import NamedTuple

from pyrqlite.errors import OperationalError

DatabaseName = str | bytes | os.PathLike[str] | os.PathLike[bytes]
Password = str | Callable[[], str] | None


class FileFingerprint(NamedTuple):
    """What tells a file from another one at its path."""

    inode: int
    size: int
    modified: int  # in nanoseconds
    checksum: int  # of its first bytes


class FileRedirect(NamedTuple):
    """Where a redirected file is."""

    url: str  # without a password
    password: Password
    marker: str  # a file in which the processes that open it note its state
    state: FileFingerprint  # as far as this process knows


# By the real paths of the files.
routes: dict[str, FileRedirect] = {}


class OpenTarget(NamedTuple):
    """What a connection opens."""

    name: str  # for `pyrqlite.connect`
    is_read_only: bool = False
    # If a file is redirected:
    path: str | None = None
    password: Password = None


def redirected_path(database: DatabaseName) -> str | None:
    """Return the real path of a file that is redirected; None for any other database."""
    if not routes or (path := real_path(database)) is None:
        return None
    path = os.path.normcase(path)
    return next((each for each in [*routes] if os.path.normcase(each) == path), None)


def real_path(database: DatabaseName) -> str | None:
    """Return the real path of a database; None if it is temporary or in memory."""
    name = os.fsdecode(database)
    # Many builds of SQLite read a URI even without uri=True.
    path, options = _split_uri(name) if name.startswith("file:") else (name, {})
    if path in ("", ":memory:") or options.get("mode") == "memory":
        return None
    return os.path.realpath(path)


def open_target(database: DatabaseName, uri: bool) -> OpenTarget:
    """Return what a name means. Raises OperationalError if it asks for a file that is missing."""
    name = os.fsdecode(database) or ":memory:"
    if name.lower().startswith(("http://", "https://")) or name.startswith(":memory:"):
        return OpenTarget(name)
    redirected = redirected_path(name)
    is_uri = name.startswith("file:") and (uri or redirected is not None)
    path, options = _split_uri(name) if is_uri else (name.removeprefix("file:"), {})
    is_read_only = options.get("mode") == "ro" or options.get("immutable") == "1"
    if redirected is not None:
        route = routes[redirected]
        return OpenTarget(route.url, is_read_only, redirected, route.password)
    if options.get("mode") == "memory" or path == ":memory:":
        name = path.removeprefix(":memory:") or "shared"
        return OpenTarget(f":memory:{name}" if options.get("cache") == "shared" else ":memory:")
    if options.get("mode") in ("ro", "rw") and not os.path.exists(path):
        raise OperationalError("unable to open database file")
    return OpenTarget(f"file:{path}", is_read_only)


def _split_uri(name: str) -> tuple[str, dict[str, str]]:
    from urllib.parse import parse_qs, unquote  # each redirected process imports this module

    path, _, query = name.removeprefix("file:").partition("#")[0].partition("?")
    if path.startswith("//"):  # the host is empty, or localhost
        path = "/" + path[2:].partition("/")[2]
    path = unquote(path)
    if path.startswith("/") and path[2:4] in (":/", ":\\") and not os.path.isdir(path[:3]):
        path = path[1:]  # /C:/app.db is on a drive of Windows
    return path, {key: values[-1] for key, values in parse_qs(query).items()}
