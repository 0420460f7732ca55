"""Helpers that bypass the driver, using plain HTTP or editing a node's database file."""

import datetime
import json
import os
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw

from tests.support.node_contents import post
from tests.support.rqlited import RqlitedNode


def execute(node: RqlitedNode, *statements: Any) -> None:
    """Execute statements in one transaction, without the driver's deterministic rewrites."""
    post(node, "/db/execute?transaction", statements)


def database_file(node: RqlitedNode) -> Path:
    return node.directory / "data" / "db.sqlite"


def change_file(node: RqlitedNode, script: str) -> None:
    """Run `script` directly on a running node's database file, bypassing the Raft log."""
    with closing(apsw.Connection(str(database_file(node)))) as connection:
        # The node may have lost its POSIX lock, which is released when the process closes any
        # descriptor for the file. SQLite would then consider this the last connection and delete
        # the WAL on close.
        connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        connection.set_busy_timeout(20_000)
        connection.execute(f"BEGIN IMMEDIATE; {script}; COMMIT").fetchall()


def change_stopped_file(node: RqlitedNode, script: str) -> None:
    """Run `script` on a stopped node's database file so that the change survives a restart.

    The `clean_snapshot` marker is updated to match the file. Otherwise the node would detect the
    change and restore its last snapshot.
    """
    file = database_file(node)
    with closing(sqlite3.connect(file, timeout=20)) as connection:
        connection.executescript(f"{script}; PRAGMA wal_checkpoint(TRUNCATE)")
    status = file.stat()
    os.utime(file, (status.st_atime, int(status.st_mtime)))
    changed = datetime.datetime.fromtimestamp(int(status.st_mtime), datetime.UTC)
    mark = {"mod_time": changed.strftime("%Y-%m-%dT%H:%M:%SZ"), "size": status.st_size}
    (node.directory / "data" / "clean_snapshot").write_text(json.dumps(mark))
