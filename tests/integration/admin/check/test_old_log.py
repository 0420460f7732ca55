"""Which databases have format 3, and when `check` reports a log with an older release's writes."""

import io
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._cli import main
from pyrqlite._database.system_tables.stored_format import format_of
from pyrqlite._plan.binding.system_table_names import VERSIONS, create
from pyrqlite.admin import check
from pyrqlite.admin._backup import loaded_format
from tests import ROOT
from tests.integration.admin.staged import Stage, kinds
from tests.support.plain_http import post
from tests.support.servers import RunningServer

OLD_BACKUP = ROOT / "tests/integration/driver/stored_formats/format_2/db.sqlite"


def stored_format(url: str) -> int:
    [result] = post(url, "/db/query", ["SELECT name FROM sqlite_schema"])["results"]
    return format_of([name for (name,) in result.get("values", [])])


def write(url: str) -> None:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE note (body)")


@pytest.mark.main
def test_new_database_has_format_3(server: RunningServer) -> None:
    write(server.url)
    assert stored_format(server.url) == 3
    assert "old-log" not in kinds(check(server.url, probes=False))


@pytest.mark.main
@pytest.mark.parametrize(
    ("version", "is_error"), [("v10.2.7", False), ("v10.11.2", True), ("v11.0.0", True)]
)
def test_older_database_is_reported(
    stage: Stage, monkeypatch: pytest.MonkeyPatch, version: str, is_error: bool
) -> None:
    node = stage.add()
    post(node.server.url, "/db/execute", [create(VERSIONS)])
    write(node.server.url)
    assert stored_format(node.server.url) == 1

    monkeypatch.setattr("pyrqlite.admin._diagnosis.rules.node_versions", lambda _: {"1": version})
    [finding] = [item for item in stage.check(probes=False).findings if item.kind == "old-log"]
    assert finding.is_error is is_error
    assert "pyrqlite prepare-upgrade" in finding.remedy


@pytest.mark.parametrize(
    ("command", "before", "file", "expected"),
    [
        ("load", 0, "export", 3),
        ("load", 0, "script", 3),
        ("load", 0, "failing script", 3),
        ("load", 0, "old backup", 3),
        ("boot", 0, "export", 3),
        ("load", 3, "old backup", 3),
        ("boot", 3, "old backup", 3),
        ("load", 1, "export", 1),
        ("load", 1, "script", 1),
        ("load", 1, "old backup", 2),
    ],
)
def test_format_after_a_load(
    server: RunningServer, tmp_path: Path, command: str, before: int, file: str, expected: int
) -> None:
    if before == 1:
        post(server.url, "/db/execute", [create(VERSIONS)])
    if before:
        write(server.url)

    path = tmp_path / "given"
    if file == "old backup":
        shutil.copy(OLD_BACKUP, path)
    elif file == "export":
        with closing(sqlite3.connect(path)) as database:
            database.execute("CREATE TABLE tag (name)")
    else:
        path.write_text("CREATE TABLE tag (name);" * (2 if file == "failing script" else 1))

    assert main([command, server.url, str(path), "--yes"]) == (file == "failing script")
    write_after = pyrqlite.connect(server.url, autocommit=True)
    with closing(write_after):
        write_after.execute("CREATE TABLE later (a)")
    assert stored_format(server.url) == expected


def test_load_works_if_the_old_format_cannot_be_read(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A load is the repair for a damaged database."""
    monkeypatch.setattr(loaded_format, "OWN_TABLES", "SELECT name FROM unreadable")
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.admin.load(io.BytesIO(OLD_BACKUP.read_bytes()))
    assert stored_format(server.url) == 2
