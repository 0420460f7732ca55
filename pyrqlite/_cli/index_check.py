"""Find the indexes that another rqlited computes differently, on a scratch node with a backup.

A query through such an index misses rows, and a write that meets a missing entry can stop the node.
"""

import json
import secrets
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import requests

from pyrqlite._sql.identifiers import quote_name
from pyrqlite.admin._backup.computed_indexes import COMPUTED_INDEXES
from pyrqlite.admin._backup.file_access import temporary_file
from pyrqlite.connection import Connection
from pyrqlite.errors import OperationalError
from pyrqlite.local_cluster import LocalCluster


def changed_indexes(
    connection: Connection, program: str, port: int | None
) -> tuple[list[str], list[str]]:
    """Return the indexes that need REINDEX under `program`, and those that it could not examine."""
    tables: dict[str, list[str]] = {}
    for index, table in connection.execute(COMPUTED_INDEXES):
        tables.setdefault(table, []).append(index)

    changed = []
    unchecked: list[str] = []
    for table, result in _check_tables(connection, list(tables), program, port):
        if "error" in result:  # the scratch node has no extensions
            unchecked += (f"{index} ({result['error']})" for index in tables[table])
            continue

        findings = [finding for [finding] in result["values"]]
        for index in tables[table]:
            if any(finding.endswith(f" index {index}") for finding in findings):
                changed.append(index)
    return changed, unchecked


def _check_tables(
    connection: Connection, tables: list[str], program: str, port: int | None
) -> Iterator[tuple[str, dict[str, list[list[str]]]]]:
    """Yield each table with the result of its integrity check by `program`."""
    if not tables:
        return

    # The node has the database's rows, so other users of this machine must not query it.
    password = secrets.token_urlsafe()
    users = [
        {"username": "*", "perms": ["ready", "status"]},
        {"username": "check", "password": password, "perms": ["all"]},
    ]
    with tempfile.TemporaryDirectory() as folder, temporary_file() as backup:
        connection.admin.backup(backup)
        backup.seek(0)
        users_file = Path(folder, "users.json")
        users_file.write_text(json.dumps(users))

        flags = ["-auth", str(users_file)]
        # The driver would rebuild these indexes after a load, and run the check with its own SQLite.
        with (
            LocalCluster(1, port=port, flags=flags, program=program) as node,
            closing(requests.Session()) as http,
        ):
            http.trust_env = False  # a proxy must not see the data
            http.auth = ("check", password)
            try:
                http.post(f"{node.url}/boot", data=backup).raise_for_status()
                for table in tables:
                    check = f"PRAGMA integrity_check({quote_name(table)})"
                    response = http.post(f"{node.url}/db/request?level=strong", json=[check])
                    response.raise_for_status()
                    yield table, response.json()["results"][0]
            except requests.RequestException as error:
                raise OperationalError(f"the backup could not be checked: {error}") from error
