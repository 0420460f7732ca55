"""Let a program find its file once another machine has filled the cluster.

While the cluster is empty, there is no placeholder, so that the application runs its setup. That
setup may drop tables, so a missing file must mean that the cluster is still empty.
`Redirection.watch` serves those who look in other ways, such as directory listings and shell scripts.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from pyrqlite._facade.database_paths import NO_FILE, routes, size_of
from pyrqlite._runtime.fork_safety import fork_barrier

# Creating the placeholder looks for its folder, too.
_is_looking: ContextVar[bool] = ContextVar("is_looking", default=False)


def look_up(original: Callable[..., Any], path: Any, *arguments: Any, **options: Any) -> Any:
    """Call `os.stat` or `os.access`, after asking the cluster about a file that has never existed."""
    for file, route in list(routes.items()):
        if route.state == NO_FILE and not _is_looking.get() and _is_missing_part(path, file):
            token = _is_looking.set(True)
            try:
                with fork_barrier():
                    from pyrqlite._facade.placeholder_file import create_if_filled

                create_if_filled(file)
            finally:
                _is_looking.reset(token)

    return original(path, *arguments, **options)


def _is_missing_part(name: Any, file: str) -> bool:
    """Return whether `name` is `file` while that is missing or empty, or a missing folder above it."""
    if not isinstance(name, str | bytes | os.PathLike):
        return False

    # Compare the last component first, because resolving each path would be slow.
    name = os.fsdecode(name)
    if os.path.basename(os.path.normpath(name)) not in file.split(os.sep):
        return False

    path = os.path.realpath(name)
    if path == file:
        return size_of(file) == 0
    return file.startswith(path + os.sep) and not os.path.lexists(path)
