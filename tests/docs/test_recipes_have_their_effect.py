"""Check that selected documentation examples have the effect they describe."""

import json
import socket
import subprocess
import sys
from typing import Any

import pytest

from tests.docs.examples import blocks
from tests.docs.page_lists import ROOT
from tests.support.servers import RunningServer

pytestmark = pytest.mark.slow


def example(page: str, words: str) -> str:
    return next(block for block in blocks(ROOT / "docs" / page) if words in block)


def test_opentelemetry_prints_a_span() -> None:
    program = example("errors.md", "PyrqliteInstrumentor")
    printed = subprocess.check_output([sys.executable, "-c", program])
    assert json.loads(printed)["attributes"]["db.operation.name"] == "SELECT"


def test_the_health_check_ends_at_its_deadline() -> None:
    program = example("deploy.md", "def healthy")
    names: dict[str, Any] = {}
    with socket.create_server(("127.0.0.1", 0)) as silent:
        exec(program.replace("localhost:4001", f"127.0.0.1:{silent.getsockname()[1]}"), names)
        assert not names["healthy"]()
    assert names["connection"].options.deadline == 2
    names["connection"].close()


def test_the_health_check_passes(server: RunningServer) -> None:
    names: dict[str, Any] = {}
    exec(example("deploy.md", "def healthy").replace("http://localhost:4001", server.url), names)
    assert names["healthy"]()
    names["connection"].close()


DJANGO_APP = """
import django
from django.conf import settings
from django.db import connection, models

settings.configure(DATABASES={"default": {"ENGINE": "django_rqlite", "NAME": ":memory:"}})
django.setup()

class Job(models.Model):
    address = models.TextField()

    class Meta:
        app_label = "mail"

with connection.schema_editor() as editor:
    editor.create_model(Job)
Job.objects.bulk_create([Job(address="ann"), Job(address="bob")])
send_mail = print
"""


def test_the_django_worker_runs_each_job_once() -> None:
    worker = example("recipes.md", "def run_first_job")
    loop = "for _ in range(3): print(run_first_job(Job.objects.all()))"
    printed = subprocess.check_output([sys.executable, "-c", DJANGO_APP + worker + loop], text=True)
    assert printed.split() == ["ann", "True", "bob", "True", "False"]
