"""Django's tests never delete a table that no test run has created, and ask about the others."""

import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from tests.support.servers import RunningServer

REFUSAL = "no test run has created"
QUESTION = "Type 'yes'"
TESTS = """
import os

from django.db import connection
from django.test import TransactionTestCase

class Test(TransactionTestCase):
    def test_unmanaged_table(self):
        connection.cursor().execute("CREATE TABLE IF NOT EXISTS unmanaged (x)")
        if "DIE" in os.environ:
            os._exit(9)
"""


class Site:
    """A project whose TEST NAME reaches the real server under another host name."""

    def __init__(self, url: str, folder: Path, test_name: str = "") -> None:
        self.url = url
        self.folder = folder

        # The name would protect only a database that has been given another name.
        test = {"NAME": test_name or url.replace("127.0.0.1", "localhost") + "?name=test"}
        database = {"ENGINE": "django_rqlite", "NAME": url, "TEST": test}
        (folder / "test_site.py").write_text(TESTS)
        (folder / "settings.py").write_text(
            "SECRET_KEY = 'test'\n"
            "INSTALLED_APPS = ['django.contrib.contenttypes']\n"
            f"DATABASES = {{'default': {database}}}"
        )

    def run(
        self, command: str, answer: str = "", **variables: str
    ) -> subprocess.CompletedProcess[str]:
        environment = {**os.environ, "DJANGO_SETTINGS_MODULE": "settings", **variables}
        return subprocess.run(
            [sys.executable, "-m", *command.split()],
            cwd=self.folder,
            env=environment,
            input=answer,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def passes(self, command: str) -> None:
        result = self.run(command)
        assert result.returncode == 0, result.stdout

    def is_refused(self, command: str) -> None:
        before = self.execute("SELECT * FROM sqlite_schema")
        result = self.run(command)

        assert result.returncode == 1
        assert REFUSAL in result.stdout
        assert self.execute("SELECT * FROM sqlite_schema") == before

    def execute(self, sql: str) -> list[object]:
        with closing(pyrqlite.connect(self.url, autocommit=True)) as connection:
            cursor = connection.execute(sql)
            return list(cursor) if cursor.description else []


@pytest.fixture
def site(server: RunningServer, tmp_path: Path) -> Site:
    return Site(server.url, tmp_path)


@pytest.fixture(params=["django", "pytest"])
def commands(request: pytest.FixtureRequest) -> tuple[str, str]:
    """The command that runs the tests, and the command that also keeps their database."""
    if request.param == "django":
        return "django test --noinput", "django test --keepdb"

    command = "pytest --disable-plugin-autoload -p pytest_django.plugin"
    return command, f"{command} --reuse-db"


@pytest.mark.every_case
def test_real_data_is_kept(site: Site, commands: tuple[str, str]) -> None:
    site.execute("CREATE TABLE sale AS SELECT 1 AS id")

    for command in commands:
        site.is_refused(command)

    assert site.execute("SELECT * FROM sale") == [(1,)]


@pytest.mark.every_case
def test_only_kept_tables_are_used_again(site: Site, commands: tuple[str, str]) -> None:
    test, test_and_keep = commands
    site.passes(test_and_keep)
    site.execute("INSERT INTO unmanaged VALUES (1)")
    site.passes(test_and_keep)
    assert site.execute("SELECT * FROM unmanaged") == [(1,)]

    site.execute("CREATE TABLE sale (id)")
    site.is_refused(test)

    site.execute("DROP TABLE sale")
    site.passes(test)
    site.execute("CREATE TABLE unmanaged (x)")
    site.is_refused(test)


def test_run_without_keepdb_starts_afresh(site: Site) -> None:
    site.passes("django test --keepdb")
    site.execute("INSERT INTO unmanaged VALUES (1)")

    site.run("django test --noinput", DIE="1")

    assert site.execute("SELECT * FROM unmanaged") == []


def test_killed_run_does_not_block_the_next(site: Site) -> None:
    site.passes("django test --keepdb")
    site.execute("DROP TABLE unmanaged")

    assert site.run("django test --keepdb", DIE="1").returncode == 9
    site.passes("django test --noinput")


def test_asks_before_it_empties_a_server(site: Site) -> None:
    assert QUESTION not in site.run("django test", DIE="1").stdout
    site.execute("CREATE TABLE sale AS SELECT 1 AS id")

    for answer in ("no\n", ""):
        result = site.run("django test", answer)
        assert result.returncode == 1
        assert QUESTION in result.stdout
        assert site.execute("SELECT * FROM sale") == [(1,)]

    assert site.run("django test", "yes\n").returncode == 0
    assert site.execute("SELECT name FROM sqlite_schema WHERE name = 'sale'") == []


@pytest.mark.every_case
@pytest.mark.parametrize("name", ["kept.db", "file:kept.db"])
def test_asks_before_it_deletes_a_file(tmp_path: Path, name: str) -> None:
    site = Site("site.db", tmp_path, test_name=name)
    path = tmp_path / "kept.db"
    with closing(sqlite3.connect(path)) as file:
        file.execute("CREATE TABLE sale (id)")
    before = path.read_bytes()

    result = site.run("django test", "no\n")
    assert result.returncode == 1
    assert QUESTION in result.stdout
    assert path.read_bytes() == before

    site.passes("django test --keepdb")
    assert site.run("django test", "yes\n").returncode == 0
    assert not path.exists()


@pytest.mark.parametrize("variables", [{}, {"DIE": "1"}], ids=["finished", "killed"])
def test_server_goes_live_after_a_test_run(site: Site, variables: dict[str, str]) -> None:
    site.run("django test --keepdb", **variables)
    site.passes("django migrate")

    site.is_refused("django test")


def test_empty_table_of_sqlean_is_no_data(site: Site) -> None:
    site.execute("CREATE TABLE sqlean_define (name text primary key, type text, body text)")
    site.passes("django test --keepdb")

    # A load would have removed the table, and needs a permission that the user may lack.
    assert site.execute("SELECT * FROM sqlean_define") == []
