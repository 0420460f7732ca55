"""Run `manage.py dbshell` on the cluster. Django's `sqlite3` program would open the placeholder."""

import os
import sys
from collections.abc import Callable, Sequence
from typing import Any

from pyrqlite._facade.database_paths import redirected_path, routes
from pyrqlite._runtime.frames import hides_locals


@hides_locals
def run_shell(original: Callable[..., None], client: Any, parameters: Sequence[str]) -> None:
    """Start `pyrqlite shell` if the client's database is redirected."""
    path = redirected_path(client.connection.settings_dict["NAME"])
    if path is None:
        original(client, parameters)
        return

    import subprocess  # these are lazy, to keep child startup fast
    from urllib.parse import parse_qs

    from pyrqlite._facade.placeholder_file import check_placeholder

    check_placeholder(path)
    route = routes[path]

    url = route.url
    query = url.partition("?")[2]
    if "foreign_keys" not in parse_qs(query):  # they are off in the `sqlite3` program
        url += "&foreign_keys=off" if query else "?foreign_keys=off"

    environment = dict(os.environ)
    if password := route.password:
        environment["RQLITE_PASSWORD"] = password() if callable(password) else password

    # Programs that read the output expect the format of the `sqlite3` program.
    mode = "table" if sys.stdout.isatty() else "list"
    command = [sys.executable, "-P", "-m", "pyrqlite", "shell", url, f"--mode={mode}", *parameters]
    subprocess.run(command, env=environment, check=True)
