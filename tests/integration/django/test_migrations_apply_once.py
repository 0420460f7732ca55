"""Concurrent runs apply each migration only once, with Django and with the Alembic recipe."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest
from django.core.management import CommandError, call_command

import pyrqlite
from django_rqlite.migrate_command import LOCK_NAME
from pyrqlite._plan.binding.system_table_names import QUEUE
from tests import ROOT
from tests.support.rqlited import wait_until
from tests.support.servers import reset_server

# Each migration prints "begun", then blocks until its standard input is closed.
MIGRATION = """
import sys
from django.db import migrations
def fill(apps, editor):
    print("begun", flush=True), sys.stdin.read()
    editor.execute("INSERT INTO applied VALUES (1)")
class Migration(migrations.Migration):
    operations = [migrations.RunPython(fill)]
"""
REVISION = """
import sys
from alembic import op
revision, down_revision = "3", "2"
def upgrade():
    print("begun", flush=True), sys.stdin.read()
    op.execute("INSERT INTO applied VALUES (1)")
"""
DJANGO = """
import sys, django
from django.conf import settings
from django.core.management import call_command
database = dict(ENGINE="django_rqlite", NAME=sys.argv[1], OPTIONS=dict(lock_timeout=0, level="none"))
settings.configure(DATABASES=dict(default=database), INSTALLED_APPS=%r)
django.setup()
%s
call_command("migrate", verbosity=0)
"""
ALEMBIC = """
import sys
from alembic import command, config
settings = config.Config("alembic.ini")
settings.set_main_option("sqlalchemy.url", sys.argv[1].replace("http", "rqlite") + "/?lock_timeout=0")
command.upgrade(settings, "head")
"""
PROGRAMS = {
    "django": DJANGO % (["app", "django.contrib.contenttypes", "django.contrib.auth"], ""),
    # Without models, the command is the first to load the backend.
    "late_import": DJANGO % (["app"], ""),
    "explicit_import": DJANGO % (["app"], "import django_rqlite.base"),
    "alembic": ALEMBIC,
}
# Prints a warning whenever the database lock is released.
WARN_AT_ONCE = """
import logging, sys
from pyrqlite._database.state import lock_queue
lock_queue.SLOW_SECONDS = 0
logging.getLogger("pyrqlite").addHandler(logging.StreamHandler(sys.stdout))
"""
PROGRAMS["django_with_warnings"] = WARN_AT_ONCE + PROGRAMS["explicit_import"]
PROGRAMS["alembic_with_warnings"] = WARN_AT_ONCE + ALEMBIC


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Any]:
    """Starts one of PROGRAMS for a URL."""
    shutil.copytree(ROOT / "examples/alembic", tmp_path, dirs_exist_ok=True)
    (tmp_path / "versions/3_fill.py").write_text(REVISION)
    (tmp_path / "app/migrations").mkdir(parents=True)
    (tmp_path / "app/migrations/__init__.py").touch()
    (tmp_path / "app/migrations/0001_fill.py").write_text(MIGRATION)
    with ExitStack() as stack:

        def run(program: str, url: str) -> subprocess.Popen[bytes]:
            process = subprocess.Popen(
                [sys.executable, "-c", PROGRAMS[program], url],
                cwd=tmp_path,
                env={**os.environ, "PYTHONPATH": str(ROOT)},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
            )
            stack.callback(stack.enter_context(process).kill)
            return process

        yield run


@pytest.mark.slow
@pytest.mark.rqlited
@pytest.mark.cluster
@pytest.mark.parametrize(
    ("program", "fate", "machines"),
    [
        ("django", "lives", 8),
        ("django", "dies", 3),
        ("django", "freezes", 3),
        ("explicit_import", "lives", 3),
        ("alembic", "lives", 3),
        ("alembic", "dies", 3),
    ],
)
def test_concurrent_runs_wait_for_the_lock(
    rqlited_cluster: Any, start: Any, program: str, fate: str, machines: int
) -> None:
    urls = rqlited_cluster.urls
    reset_server(rqlited_cluster.leader().url)
    with closing(pyrqlite.connect(urls[0], autocommit=True)) as db:
        db.execute("CREATE TABLE applied (n)")
        first = start(program, urls[0])
        assert first.stdout.readline() == b"begun\n"
        tickets = f"SELECT count(*) FROM {QUEUE}"
        expected = db.execute(tickets).fetchone()[0] + machines - 1
        others = [start(program, urls[n % 3]) for n in range(1, machines)]
        for other in others:
            other.stdin.close()
        wait_until(
            lambda: db.execute(tickets).fetchone() == (expected,), what="all wait", seconds=60
        )
        if fate == "lives":
            first.stdin.close()
        else:
            first.send_signal(signal.SIGKILL if fate == "dies" else signal.SIGSTOP)
        assert {other.wait(60) for other in others} == {0}
        first.send_signal(signal.SIGCONT)
        first.stdin.close()
        assert (first.wait(60) == 0) == (fate == "lives")
        assert db.execute("SELECT n FROM applied").fetchall() == [(1,)]


def test_a_command_that_loads_the_backend_is_refused(
    start: Any, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    process = start("late_import", str(tmp_path / "site.db"))
    output, _ = process.communicate(timeout=60)
    assert (output, process.returncode) == (b"", 1)
    assert "Import django_rqlite.base" in capfd.readouterr().err


def test_the_lock_ends_with_the_command(shop: Any, url: str) -> None:
    call_command("migrate", "sessions", verbosity=0)
    with pytest.raises(CommandError):
        call_command("migrate", "missing")
    with closing(pyrqlite.connect(url, autocommit=False, lock_timeout=0)) as other:
        other.lock(LOCK_NAME)
        call_command("migrate", "sessions", check_unapplied=True, verbosity=0)


@pytest.mark.slow
def test_two_migrations_may_replace_the_same_one(start: Any, tmp_path: Path) -> None:
    """Django records the old name twice, which must not be mistaken for a concurrent run."""
    for name, before in (("0001_fill", []), ("0002_more", [("app", "0001_fill")])):
        (tmp_path / f"app/migrations/{name}.py").write_text(
            "from django.db import migrations\n"
            "class Migration(migrations.Migration):\n"
            f"    dependencies, replaces = {before}, [('old_app', '0001_initial')]\n"
        )
    assert start("explicit_import", str(tmp_path / "site.db")).wait(60) == 0


@pytest.mark.parametrize(
    ("program", "name"),
    [
        ("django_with_warnings", "migration app.0001_fill"),
        ("alembic_with_warnings", "the Alembic migration to revision 3"),
    ],
)
def test_lock_warning_names_the_migration(
    start: Any, url: str, tmp_path: Path, program: str, name: str
) -> None:
    # Updating a whole table takes the database lock.
    for path in (tmp_path / "versions/3_fill.py", tmp_path / "app/migrations/0001_fill.py"):
        source = path.read_text()
        path.write_text(
            source.replace("INSERT INTO applied VALUES (1)", "UPDATE applied SET n = 2")
        )
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE applied (n)")

    output, _ = start(program, url).communicate(timeout=60)
    assert f"Its transaction runs {name}." in output.decode()
