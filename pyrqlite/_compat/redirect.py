"""Let the standard `sqlite3` open a cluster in place of chosen files, in this process and in its children.

Children get the routes in an environment variable. `startup/sitecustomize.py`, which Python finds on PYTHONPATH,
reads it. The passwords are in another one: tools that print the environment hide it because of its name.
"""

from __future__ import annotations

import atexit
import json
import os
import shlex
import sys
import tempfile
from contextlib import closing, suppress
from functools import cache
from typing import Any, Self

import pyrqlite
from pyrqlite._compat.patch import PASSWORDS, VARIABLE, patch
from pyrqlite._compat.paths import (
    DatabaseName,
    Password,
    Route,
    make_placeholder,
    redirected_path,
    routes,
)
from pyrqlite._database.replica.wait import schema_if_cut_off
from pyrqlite._sql.schema import of_user
from pyrqlite.errors import InterfaceError, OperationalError, hides_locals
from pyrqlite.options import split_password

_STARTUP = os.path.join(os.path.dirname(os.path.abspath(__file__)), "startup")


class Redirection:
    """A file that is redirected. It ends with its `with` block, by `close`, or with the process."""

    @hides_locals
    def __init__(self, path: DatabaseName, url: str, password: Password = None) -> None:
        self._path = os.path.realpath(os.fsdecode(path))
        self._owner: int | None = None  # the process that ends it and warns
        if not url.lower().startswith(("http://", "https://")):
            raise InterfaceError(
                "a file is redirected to a cluster: begin its URL with http:// or https://"
            )
        given = url
        url, password_in_url = split_password(given)
        if self._path in routes and routes[self._path].url == url:
            return  # a child may run the same code as its parent
        if self._path in routes or any(route.url == url for route in routes.values()):
            raise InterfaceError(
                f"{self._path} or its cluster is redirected already: a cluster holds one database"
            )
        with closing(pyrqlite.connect(given, password=password, autocommit=True)) as connection:
            if os.path.realpath(connection.options.replica or "") == self._path:
                raise InterfaceError(f"{self._path} is redirected: give replica another path")
            scheme = connection.options.scheme
            cluster = f"{scheme}://{','.join(node.netloc for node in connection.options.nodes())}"
            _check_data(self._path, connection, cluster)
        self._version = _version_of(self._path)
        descriptor, self._marker = tempfile.mkstemp(prefix="pyrqlite-")
        os.close(descriptor)
        routes[self._path] = Route(url, password_in_url or password, self._marker)
        _publish()
        self._owner = os.getpid()
        # It must not end there: other exit handlers may run later, and would write to the file.
        atexit.register(self._report_in_owner)
        _say(f"{self._path} is redirected to {cluster}")

    def close(self) -> None:
        """End the redirection; open connections stay on the cluster. Warn if nobody has opened the path."""
        atexit.unregister(self._report_in_owner)
        if os.getpid() == self._owner:
            del routes[self._path]
            _publish()
            self.report()
            self._owner = None

    def _report_in_owner(self) -> None:
        if os.getpid() == self._owner:
            self.report()

    def report(self) -> None:
        """Warn of what shows that the program's data is not on the cluster.

        :meta private:
        """
        if self._owner is None:
            return
        with suppress(FileNotFoundError):
            os.remove(self._marker)
            _say(
                f"warning: the program has never opened {self._path} with sqlite3, so it has not used the "
                "cluster: check the path"
            )
        if _version_of(self._path) != self._version:
            _say(
                f"warning: {self._path} has changed, so some data may not be on the cluster: another library "
                "than sqlite3 has written it, or ATTACH, or a process without this environment"
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _say(message: str) -> None:
    print(f"pyrqlite: {message}", file=sys.stderr, flush=True)


def _version_of(path: str) -> tuple[int, int] | None:
    """Return what a write to the file changes; None if it is empty or missing."""
    with suppress(OSError):
        if (status := os.stat(path)).st_size:
            return status.st_size, status.st_mtime_ns
    return None


def _check_data(path: str, connection: pyrqlite.Connection, cluster: str) -> None:
    """Raise OperationalError if the program would begin anew, although its file has data."""
    from pyrqlite.admin._move.files import has_tables
    from pyrqlite.admin._move.preflight import existing_tables

    stored = connection.run(schema_if_cut_off(connection.session))
    if (stored and of_user(stored.objects)) or existing_tables(connection):
        make_placeholder(path)
    elif _version_of(path) and has_tables(path):
        raise OperationalError(
            f"{path} has data, and the cluster has none. Move it in first: "
            f"pyrqlite load {cluster} {shlex.quote(path)}"
        )


def _publish() -> None:
    """Bring `sqlite3` and the environment up to date with the routes."""
    patch()
    others = [
        each for each in os.environ.get("PYTHONPATH", "").split(os.pathsep) if each != _STARTUP
    ]
    folders = ([_STARTUP] if routes else []) + ([] if others == [""] else others)
    places = {path: (route.url, route.marker) for path, route in routes.items()}
    passwords = {
        path: password() if callable(password) else password
        for path, (_, password, _) in routes.items()
        if password is not None
    }
    for name, value in (
        (VARIABLE, places and json.dumps(places)),
        (PASSWORDS, passwords and json.dumps(passwords)),
        ("PYTHONPATH", os.pathsep.join(folders)),
    ):
        if value:
            os.environ[name] = value
        else:
            os.environ.pop(name, None)


@cache
def guard_files() -> None:
    """Keep modules from a redirected file which have taken `connect` from `sqlite3` before."""
    sys.addaudithook(_refuse_file)


def _refuse_file(event: str, arguments: tuple[Any, ...]) -> None:
    if event == "sqlite3.connect" and (path := redirected_path(arguments[0])):
        raise OperationalError(
            f"{path} is redirected, but this module has taken its names from sqlite3 before that: call "
            "redirect() before you import it, or start the program with `pyrqlite run`"
        )
