"""Airflow runs two DAGs, then downgrades its database to version 2.7 and upgrades it again."""

import shutil
from importlib.util import find_spec

import pytest

from tests.conformance.programs.running import SCENARIOS, ScenarioComparison, ScenarioSite
from tests.support.rqlited import free_port, wait_until

pytestmark = [
    pytest.mark.cluster,
    # Importing Airflow would write a configuration file to the home directory.
    pytest.mark.skipif(find_spec("airflow") is None, reason="Airflow is not installed"),
]
FILE = "airflow.db"
SECONDS = 1200
RUNS = "SELECT dag_id, run_type, state FROM dag_run ORDER BY 1"
TASKS = [
    "SELECT dag_id, task_id, region_index, try_number, state FROM task_instance ORDER BY 1, 2, 3, 4",
    # An upgrade leaves the older values in xcom_v1.
    """SELECT task_id, map_index, key, value FROM xcom_v1
    UNION ALL
    SELECT task_id, region_index, key, value
    FROM xcom_v2 JOIN task_instance ON task_instance.id = task_instance_id
    ORDER BY 1, 2, 3, 4""",
]
TASKS_IN_VERSION_2 = [
    "SELECT dag_id, task_id, map_index, try_number, state FROM task_instance ORDER BY 1, 2, 3",
    "SELECT task_id, map_index, key, value FROM xcom ORDER BY 1, 2, 3",
]
RESULTS = [
    "SELECT dag_id, is_paused FROM dag ORDER BY 1",
    "SELECT key FROM variable",
    "SELECT * FROM alembic_version",
    # Airflow's downgrade leaves orphan rows, even on a SQLite file.
    'SELECT "table", parent FROM pragma_foreign_key_check ORDER BY 1, 2',
]
SCHEMA = "SELECT type, name, sql FROM sqlite_master WHERE sql NOT NULL ORDER BY 1, 2"


def command(site: ScenarioSite) -> str:
    port = free_port()
    settings = {
        "DATABASE__SQL_ALCHEMY_CONN": f"sqlite:///{site.folder / FILE}",
        "CORE__LOAD_EXAMPLES": False,
        "CORE__PARALLELISM": 2,
        "CORE__EXECUTION_API_SERVER_URL": f"http://127.0.0.1:{port}/execution/",
        "API__HOST": "127.0.0.1",
        "API__PORT": port,
        "DAG_PROCESSOR__REFRESH_INTERVAL": 5,
        # On a busy machine, the server's first response can take minutes.
        "WORKERS__EXECUTION_API_TIMEOUT": SECONDS,
        "SCHEDULER__TASK_INSTANCE_HEARTBEAT_TIMEOUT": SECONDS,
        "LOGGING__WORKER_LOG_SERVER_PORT": free_port(),
        "LOGGING__TRIGGER_LOG_SERVER_PORT": free_port(),
    }
    variables = " ".join(f"AIRFLOW__{name}={value}" for name, value in settings.items())
    return f"env AIRFLOW_HOME={site.folder} {variables} airflow"


def contents(site: ScenarioSite, tasks: list[str]) -> list[object]:
    # Alembic writes a table's constraints in a different order on each run.
    objects = site.query(SCHEMA).splitlines()
    schema = [
        sorted(line.strip(", ") for line in definition.split(r"\n")) for definition in objects
    ]
    return [*map(site.query, [RUNS, *tasks, *RESULTS]), *schema]


def run_dags(site: ScenarioSite) -> None:
    (site.folder / "dags").mkdir()
    (site.folder / "hold").touch()
    standalone = site.start(f"{command(site)} standalone")
    standalone.wait_for("Uvicorn running on http://127.0.0.1", SECONDS)  # tasks need this server
    shutil.copy(SCENARIOS / "airflow_dags.py", site.folder / "dags")
    wait_until((site.folder / "started").exists, what="the first task runs", seconds=SECONDS)
    site.kill_leader()
    (site.folder / "hold").unlink()
    standalone.wait_for("DagRun Finished: dag_id=market", SECONDS)
    wait_until(lambda: "running" not in site.query(RUNS), what="it has stored that")
    standalone.kill()


def migrate(site: ScenarioSite, arguments: str, step: str) -> None:
    if site.cluster is not None:
        site.cluster.revive()
    process = site.start(f"{command(site)} db {arguments}")
    process.wait_for(step, SECONDS)
    site.kill_leader()
    process.finish(SECONDS)


def test_dags_and_migrations(compare: ScenarioComparison) -> None:
    def scenario(site: ScenarioSite) -> list[list[object]]:
        run_dags(site)
        first = contents(site, TASKS)
        migrate(site, "downgrade --yes --to-version 2.7.0", "Standardize UUID column format")
        old = contents(site, TASKS_IN_VERSION_2)
        migrate(site, "migrate", "Rename dataset as asset")
        return [first, old, contents(site, TASKS)]

    first, old, new = compare(scenario, FILE)
    assert str(first[0]).count("'success'") == 2
    assert "('harvest', 'store', -1, 2, 'success')" in str(first[1])
    assert old[5] != first[5] == new[5]
