"""Several workers share a Django project's task queue."""

import re
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from tests.conformance.programs.running import (
    TIMEOUT,
    WORKERS,
    Program,
    ScenarioSite,
    hosts,
    rows_of_all_nodes,
    wait_for_count,
    work_through_faults,
)
from tests.support.rqlited import RqlitedCluster, wait_until

pytest.importorskip("django.tasks", reason="Django has tasks since version 6")
pytest.importorskip("django_tasks_db")
PROGRAM = "Django's tasks"
ADD = """python manage.py shell --command "
from mysite.tasks import greet
for number in range(50): greet.enqueue(number)" """
TABLE = "django_tasks_database_dbtaskresult"
STATES = f"SELECT status, count(*) FROM {TABLE} GROUP BY status"
SETTINGS = """
INSTALLED_APPS = ["django_tasks_db"]
TASKS = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}}
DATABASES = {"default": {"ENGINE": "django_rqlite", "NAME": "http://%s"}}
"""
JOBS = """
from django.tasks import task

@task
def report(number):
    print("running job", number, flush=True)
"""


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

        states = wait_until(end, what="no task is left", seconds=TIMEOUT)
    assert sum(states.values()) == 51
    assert states["SUCCESSFUL"] >= 50  # the worker may have been killed during a task
    assert "FAILED" not in states

    def reported() -> list[str] | None:
        lines = [
            line for worker in workers for line in worker.output.splitlines() if "SUCC" in line
        ]
        return lines if len(lines) >= 50 else None

    # A worker reports a task only after it has committed the result.
    done = wait_until(reported, what="the workers have reported their tasks", seconds=TIMEOUT)
    assert len(done) == len(set(done))


@pytest.mark.slow
@pytest.mark.cluster
def test_each_task_is_claimed_once(three_nodes: RqlitedCluster, tmp_path: Path) -> None:
    (tmp_path / "settings.py").write_text(SETTINGS % hosts(three_nodes))
    (tmp_path / "jobs.py").write_text(JOBS)
    manage = "env DJANGO_SETTINGS_MODULE=settings python -m django"
    add = f"{manage} shell --command 'import jobs; [*map(jobs.report.enqueue, %r)]'"
    count = f"SELECT count(*) FROM {TABLE} WHERE status"
    with closing(ScenarioSite(tmp_path)) as site:
        site.run(f"{manage} migrate")
        workers = [site.start(f"{manage} db_worker --no-reload") for _ in range(WORKERS)]
        for worker in workers:
            worker.wait_for("Starting worker")
        jobs = work_through_faults(
            three_nodes, workers, lambda numbers: site.start(add % numbers), f"{count} != 'READY'"
        )
        # django-tasks-db does not retry the killed worker's task.
        wait_for_count(three_nodes, f"{count} = 'SUCCESSFUL'", len(jobs) - 1)
    states = dict(rows_of_all_nodes(three_nodes, STATES))
    assert states["SUCCESSFUL"] + states.get("RUNNING", 0) == sum(states.values()) == len(jobs)
    runs = re.findall(r"running job (\d+)", "".join(worker.output for worker in workers))
    assert len(runs) == len(set(runs)) >= states["SUCCESSFUL"]
    for worker in workers[2:]:  # the suspended worker may have lost its lock and failed to commit
        assert "Traceback" not in worker.output, worker.output
