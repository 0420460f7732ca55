"""django-dbbackup restores exactly what it has saved, or refuses."""

import json
import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._cli import main
from tests.support.awkward_database import NEXT_WRITES, assert_nodes_have, create_awkward_database
from tests.support.isolation import in_empty_folder as in_empty_folder
from tests.support.servers import RunningServer


def write_settings(url: str, engine: str = "django_rqlite", more: str = "") -> None:
    Path("settings.py").write_text(
        "INSTALLED_APPS = ['dbbackup']\n"
        f"DATABASES = {{'default': {{'ENGINE': {engine!r}, 'NAME': {url!r}}}}}\n"
        "STORAGES = {'dbbackup': {'OPTIONS': {'location': 'backups'}}}\n"
        f"{more}"
    )


def manage(command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "django", *command.split()],
        env={**os.environ, "DJANGO_SETTINGS_MODULE": "settings"},
        capture_output=True,
        text=True,
    )


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("engine", "backup", "restore"),
    [
        ("django_rqlite", "", ""),
        ("django_rqlite", "--compress", "--uncompress"),
        ("django_rqlite.sqlite3", "-O saved", "-I saved"),
    ],
)
def test_restore_gives_the_saved_state(
    server: RunningServer, tmp_path: Path, engine: str, backup: str, restore: str
) -> None:
    original = create_awkward_database(tmp_path / "original.db")
    assert main(["load", server.url, str(original), "--yes"]) == 0
    write_settings(server.url, engine)
    result = manage(f"dbbackup {backup}")
    assert result.returncode == 0, result.stderr

    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        for sql in (*NEXT_WRITES, "CREATE TABLE later (id)"):
            connection.execute(sql)
    result = manage(f"dbrestore --noinput {restore}")

    assert result.returncode == 0, result.stderr
    assert_nodes_have([server.url], original)


def test_partial_backup_is_refused() -> None:
    write_settings("site.db")

    result = manage("dbbackup -x sale -O saved")

    assert result.returncode == 1
    assert "remove --exclude-tables" in result.stderr
    assert not Path("saved").exists()


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("-I saved --no-drop", "replaces the whole database"),
        ("-I saved --schema other", "replaces the whole database"),
        ("-I script", "not a SQLite file"),
    ],
)
def test_partial_restore_is_refused(server: RunningServer, options: str, message: str) -> None:
    write_settings(server.url)
    assert manage("dbbackup -O saved").returncode == 0
    Path("script").write_text("INSERT INTO sale VALUES (2);")

    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE sale AS SELECT 1 AS id")
        result = manage(f"dbrestore --noinput {options}")

        assert result.returncode == 1
        assert message in result.stderr
        assert connection.execute("SELECT * FROM sale").fetchall() == [(1,)]


def test_project_can_choose_another_connector() -> None:
    mapping = {"django_rqlite": "dbbackup.db.django.DjangoConnector"}
    write_settings("site.db", more=f"DBBACKUP_CONNECTOR_MAPPING = {mapping}")

    assert manage("dbbackup -O saved").returncode == 0
    assert json.loads(Path("saved").read_text()) == []
