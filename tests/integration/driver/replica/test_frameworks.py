"""Django and SQLAlchemy read from a replica, even if the cluster is down at startup."""

import subprocess
import sys
from pathlib import Path

import pytest

from rqlite_embedded import EmbeddedServer, Options
from tests import ROOT

PROGRAM = """
import asyncio, sys
from pathlib import Path
import django, sqlalchemy
from django.conf import settings
from sqlalchemy.ext.asyncio import create_async_engine
from pyrqlite._replica import replica_reader
from pyrqlite._replica import replica_reads
from pyrqlite.events import listeners
from tests.support.rqlited import wait_until

_, url, path, task = sys.argv
replica_reader._MAX_SECONDS = replica_reader._MAX_SECONDS_IN_LOOP = 60
replica_reads.WAIT_SECONDS = 60 if task == "create" else replica_reads.WAIT_SECONDS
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
COUNT = "SELECT count(*) FROM shop_line"
address = f"{url.replace('http', 'rqlite')}/?level=none&replica={path}"
engine = sqlalchemy.create_engine(address)

@sqlalchemy.event.listens_for(engine, "connect")
def configure(connection, _):
    connection.execute("PRAGMA journal_mode = WAL")
    connection.execute("PRAGMA foreign_keys = ON")

with engine.begin() as connection:
    print(connection.exec_driver_sql(COUNT).scalar())

async def read():
    engine = create_async_engine(address.replace("rqlite", "rqlite+aiopyrqlite", 1), pool_pre_ping=True)
    for _ in range(2):
        async with engine.begin() as connection:
            count = (await connection.exec_driver_sql(COUNT)).scalar()
    await engine.dispose()
    return count

print(asyncio.run(read()))
"""
OLD_PROGRAM = """
import sqlite3, sys
connection = sqlite3.connect(sys.argv[1])
connection.execute("PRAGMA foreign_keys = ON")
print(*connection.execute("SELECT count(*) FROM shop_line").fetchone())
"""


@pytest.mark.slow
def test_page_is_served_without_cluster(tmp_path: Path) -> None:
    path, script = tmp_path / "app.db", tmp_path / "old.py"
    script.write_text(OLD_PROGRAM)

    def run(*arguments: str | Path) -> list[bytes]:
        return subprocess.check_output([sys.executable, *arguments], cwd=ROOT, timeout=120).split()

    with EmbeddedServer(None, Options(fk=True, extensions=True)) as server:
        url = server.url
        assert run("-c", PROGRAM, url, path, "create") == [b"3", b"3"]
    assert run("-c", PROGRAM, url, path, "read") == [b"3", b"3"]
    old = tmp_path / "old.db"
    redirect = f"{old}={url}/?level=none&replica={path}"
    command = ["--database", redirect, "--", sys.executable, str(script), str(old)]
    assert run("-m", "pyrqlite", "run", *command) == [b"3"]
