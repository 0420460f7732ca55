"""The next request of a user may reach another process. What does that see?"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from pyrqlite import Connection
from pyrqlite._replica.lock_file import mark_write
from tests.replica.sites import ROWS, Site
from tests.transactions.clients import query

ROOT = Path(__file__).parents[2]
DJANGO = """
import os, sys
import django
from django.conf import settings
from django.core.signals import request_started
from django.db import connection
from pyrqlite._replica import freshness
from pyrqlite._replica import log_applier, replica_reads

_, url, path = sys.argv
freshness.CLOCK_SECONDS = log_applier.POLL_SECONDS = replica_reads.WAIT_SECONDS = 1e3
entry = {"ENGINE": "django_rqlite", "NAME": url, "OPTIONS": {"replica": path}, "CONN_MAX_AGE": None}
settings.configure(DATABASES={"default": entry})
django.setup()

def request(sql):
    request_started.send(None)
    with connection.cursor() as cursor:
        return cursor.execute(sql).fetchall()

request("SELECT n FROM t")
post = f"from pyrqlite import *; connect({url!r}, replica={path!r}, autocommit=True).execute('UPDATE t SET n=1')"
assert os.spawnv(os.P_WAIT, sys.executable, [sys.executable, "-c", post]) == 0
assert request("SELECT n FROM t") == [(1,)]

connection.creation.create_test_db(verbosity=0, serialize=False)
request("CREATE TABLE t (n)")
assert request("SELECT n FROM t") == []
"""


def write_in_other_process(site: Site, n: int) -> None:
    site.writer.execute("UPDATE t SET n = ?", (n,))
    mark_write(str(site.path))


def test_a_connection_and_a_transaction_see_the_writes_of_the_machine(any_site: Site) -> None:
    _, sent = any_site.warm()
    pooled = any_site.connect(autocommit=False)

    def assert_sees(connection: Connection, n: int, requests: int) -> None:
        before = len(sent.paths)
        assert query(connection, ROWS) == [(1, n)]
        assert len(sent.paths) - before <= requests
        connection.commit()

    write_in_other_process(any_site, 1)
    assert_sees(any_site.connect(), 1, requests=2)
    write_in_other_process(any_site, 2)
    assert_sees(pooled, 2, requests=2)
    assert_sees(pooled, 2, requests=0)
    assert_sees(any_site.connect(), 2, requests=0)


def test_a_later_write_does_not_stall_a_page(any_site: Site) -> None:
    connection, sent = any_site.warm()
    write_in_other_process(any_site, 1)
    any_site.connect()
    assert query(connection, ROWS) == [(1, 0)]
    assert sent.paths == []


def test_machines_that_take_turns_do_not_conflict(any_site: Site) -> None:
    machines = [any_site.warm()[0], any_site.warm(replica=f"{any_site.path}2")[0]]
    for connection in machines * 2:
        with connection.transaction():
            [(n,)] = query(connection, "SELECT n FROM t WHERE id = 1")
            connection.execute("UPDATE t SET n = ? WHERE id = 1", (n + 1,))
        query(connection, ROWS)
    assert query(any_site.writer, ROWS) == [(1, 4)]


@pytest.mark.slow
def test_django_sees_other_workers_and_its_tests_see_no_replica(any_site: Site) -> None:
    command = [sys.executable, "-c", DJANGO, any_site.url, str(any_site.path)]
    subprocess.run(command, cwd=ROOT, timeout=120, check=True)
