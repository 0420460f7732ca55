"""Two workers share the tasks of a Django project."""

from __future__ import annotations

import sys

import pytest

import pyrqlite
from tests.programs.conftest import PATIENCE, Program
from tests.support.rqlited import wait_until

# If the whole module were skipped, pytest would fail for lack of tests, and `make programs` with it.
IS_OLD = sys.version_info < (3, 12)
pytestmark = pytest.mark.skipif(IS_OLD, reason="Django 6, which has tasks, needs Python 3.12")
if not IS_OLD:
    pytest.importorskip("django.tasks", reason="Django has tasks since version 6")
    pytest.importorskip("django_tasks_db")
PROGRAM = "Django's tasks"
ADD = """python manage.py shell --command "
from mysite.tasks import greet
for number in range(50): greet.enqueue(number)" """
STATES = "SELECT status, count(*) FROM django_tasks_database_dbtaskresult GROUP BY status"


def test_tasks(program: Program) -> None:
    workers = [program.start("--no-reload") for _ in range(2)]
    for worker in workers:
        worker.wait_for("Starting worker")
    program.start(command=ADD).finish()
    workers[0].wait_for("SUCCESSFUL")
    program.lose(workers[0])
    with pyrqlite.connect(program.url, autocommit=True) as connection:

        def end() -> dict[str, int] | None:
            states = dict(connection.execute(STATES).fetchall())
            return None if "READY" in states or states.get("RUNNING", 0) > 1 else states

        states = wait_until(end, what="no task is left", seconds=PATIENCE)
    assert sum(states.values()) == 51
    assert states["SUCCESSFUL"] >= 50  # the worker may have been killed in the middle of one
    assert "FAILED" not in states

    def reported() -> list[str] | None:
        lines = [
            line for worker in workers for line in worker.output.splitlines() if "SUCC" in line
        ]
        return lines if len(lines) >= 50 else None

    # A worker reports a task only after it has committed the result.
    done = wait_until(reported, what="the workers have reported their tasks", seconds=PATIENCE)
    assert len(done) == len({*done})
