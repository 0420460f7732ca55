"""Consistency when a user's successive requests reach different processes."""

import subprocess
import sys

import pytest

from tests import ROOT
from tests.support.clients import query
from tests.support.replica_sites import ROWS, Site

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
post = f"from pyrqlite import *; connect({url!r}, autocommit=True).execute('UPDATE t SET n=1')"
assert os.spawnv(os.P_WAIT, sys.executable, [sys.executable, "-c", post]) == 0
assert request("SELECT n FROM t") == [(1,)]

connection.creation.create_test_db(verbosity=0, serialize=False)
request("CREATE TABLE t (n)")
assert request("SELECT n FROM t") == []
"""


def test_machines_that_take_turns_do_not_conflict(any_site: Site) -> None:
    machines = [any_site.warm()[0], any_site.warm(replica=f"{any_site.path}2")[0]]
    for connection in machines * 2:
        with connection.transaction():
            [(n,)] = query(connection, "SELECT n FROM t WHERE id = 1")
            connection.execute("UPDATE t SET n = ? WHERE id = 1", (n + 1,))
        query(connection, ROWS)
    assert query(any_site.writer, ROWS) == [(1, 4)]


@pytest.mark.slow
def test_django_sees_other_machines_and_its_tests_see_no_replica(any_site: Site) -> None:
    command = [sys.executable, "-c", DJANGO, any_site.url, str(any_site.path)]
    subprocess.run(command, cwd=ROOT, timeout=120, check=True)
