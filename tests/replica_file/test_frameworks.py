"""Django and SQLAlchemy read from a replica, also in a process that starts while no node answers."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from rqlite_embedded import EmbeddedServer

ROOT = Path(__file__).parents[2]
PROGRAM = """
import sys
from pathlib import Path
import django, sqlalchemy
from django.conf import settings
from pyrqlite._database.local import node_file
from pyrqlite._database.replica import wait
from pyrqlite.events import listeners
from tests.support.rqlited import wait_until

_, url, path, task = sys.argv
wait.WAIT_SECONDS = node_file._MOST_SECONDS = 60
options = {"replica": Path(path), "level": "none"}
settings.configure(DATABASES={"default": {"ENGINE": "django_rqlite", "NAME": url, "OPTIONS": options}})
django.setup()
from benchmarks.replica import shop

def sends_nothing():
    calls = []
    listeners[:] = [calls.append]
    assert shop.page("default")[-1] == 1
    return not any(call.requests for call in calls)

if task == "create":
    shop.create("default")
wait_until(sends_nothing, what="the replica answers the page")
engine = sqlalchemy.create_engine(f"{url.replace('http', 'rqlite')}/?level=none&replica={path}")
with engine.begin() as connection:
    print(connection.exec_driver_sql("SELECT count(*) FROM shop_line").scalar())
"""


@pytest.mark.slow
def test_a_page_needs_no_node(tmp_path: Path) -> None:
    def run(task: str) -> bytes:
        command = [sys.executable, "-c", PROGRAM, url, str(tmp_path / "app.db"), task]
        return subprocess.check_output(command, cwd=ROOT, timeout=120)

    with EmbeddedServer(None) as server:
        url = server.url
        assert run("create") == b"3\n"
    assert run("read") == b"3\n"
