"""Let a program find its file once another machine has filled the cluster.

While the cluster is empty, there is no placeholder, so that the application runs its setup. That
setup may drop tables, so a missing file must mean that the cluster is still empty, and a lookup
fails if the cluster cannot say.

A lookup of the file's folder never asks, because the program may want it for something else.
`Redirection.watch` serves those, and also directory listings and shell scripts.
"""

import os
from collections.abc import Callable
from typing import Any

from pyrqlite._facade.database_paths import NO_FILE, is_resolving, resolve, routes, size_of
from pyrqlite._runtime.fork_safety import fork_barrier


def look_up(original: Callable[..., Any], /, path: Any, *arguments: Any, **options: Any) -> Any:
    """Call a function such as `os.stat`, which shows whether `path` exists."""
    create_if_due(path)
    return original(path, *arguments, **options)


def create_if_due(name: Any) -> None:
    """Ask the cluster about a redirected file that has never existed, and create it if need be."""
    for file, route in list(routes.items()):
        if route.state == NO_FILE and _is_missing_file(name, file):
            with fork_barrier():
                from pyrqlite._facade.placeholder_file import create_if_filled

            create_if_filled(file)


def _is_missing_file(name: Any, file: str) -> bool:
    """Return whether `name` is `file`, and that is missing or empty."""
    if is_resolving.get() or not isinstance(name, str | bytes | os.PathLike):
        return False

    # Compare the last component first, because resolving each path would be slow.
    name = os.fsdecode(name)
    if os.path.basename(name) != os.path.basename(file):
        return False
    return size_of(file) == 0 and resolve(name) == file
