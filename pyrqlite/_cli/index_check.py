"""Find the indexes that another rqlited computes differently, on a scratch node with a backup.

A query through such an index misses rows, and a write that meets a missing entry can stop the node.
The requests bypass the driver, which would rebuild these indexes, and check with its own SQLite.
"""

import json
import secrets
import tempfile
from contextlib import ExitStack

import requests

from pyrqlite._sql.identifiers import quote_name
from pyrqlite.admin._backup.computed_indexes import COMPUTED_INDEXES
from pyrqlite.admin._backup.file_access import temporary_file
from pyrqlite.connection import Connection
from pyrqlite.local_cluster import LocalCluster


def changed_indexes(
    connection: Connection, program: str, port: int | None
) -> tuple[list[str], list[str]]:
    """Return the indexes that need REINDEX under `program`, and those that it could not examine."""
    indexes = connection.execute(COMPUTED_INDEXES).fetchall()
    tables = sorted({table for _, table in indexes})
    if not tables:
        return [], []

    # The node will have the database's rows, so other users of this machine must not query it.
    owner = {"username": "check", "password": secrets.token_urlsafe(), "perms": ["all"]}
    with ExitStack() as stack:
        users = stack.enter_context(tempfile.NamedTemporaryFile("w", delete_on_close=False))
        json.dump([owner, {"username": "*", "perms": ["ready", "status"]}], users)
        users.close()
        backup = stack.enter_context(temporary_file())
        connection.admin.backup(backup)
        backup.seek(0)

        flags = ["-auth", users.name]
        node = stack.enter_context(LocalCluster(1, port=port, flags=flags, program=program))
        http = stack.enter_context(requests.Session())
        http.trust_env = False  # a proxy must not see the rows either
        http.auth = ("check", str(owner["password"]))
        http.post(f"{node.url}/boot", data=backup).raise_for_status()

        checks = [f"PRAGMA integrity_check({quote_name(table)})" for table in tables]
        response = http.post(f"{node.url}/db/request?level=strong", json=checks)
        response.raise_for_status()
        results = dict(zip(tables, response.json()["results"], strict=True))

    changed = []
    unchecked = []
    for index, table in indexes:
        if error := results[table].get("error"):  # the scratch node has no extensions
            unchecked.append(f"{index} ({error})")
        elif any(finding.endswith(f" index {index}") for [finding] in results[table]["values"]):
            changed.append(index)
    return changed, unchecked
