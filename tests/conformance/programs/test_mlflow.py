"""Two processes log training runs to MLflow."""

import json
import urllib.request

import pytest

import pyrqlite
from tests.conformance.programs.running import PAGE, TIMEOUT, Program
from tests.support.pages import steps
from tests.support.rqlited import free_port

pytest.importorskip("mlflow")
PROGRAM = "MLflow"
LOGGED = """
SELECT name, count(step) FROM runs LEFT JOIN metrics USING (run_uuid) GROUP BY name ORDER BY name
"""


def test_runs(program: Program) -> None:
    first = program.start(command="python train.py first")
    first.wait_for("step 3")
    second = program.start(command="python train.py second")
    second.wait_for("step 3")
    third = program.start(command="python train.py third")
    third.wait_for("step 3")
    program.lose(third)
    second.finish()
    first.finish()
    with pyrqlite.connect(program.url) as connection:
        found = dict(connection.execute(LOGGED).fetchall())
    assert found["first"] == found["second"] == 50
    assert found["third"] >= third.output.count("step")


def test_server(program: Program) -> None:
    program.start().finish()
    [command] = [step.text.strip() for step in steps(PAGE) if step.text.startswith("mlflow server")]
    port = free_port()
    command = command.replace("4001", program.url.rpartition(":")[2])
    program.start(f"--port {port} --workers 1", command=command).wait_for("Uvicorn running")
    url = f"http://127.0.0.1:{port}/api/2.0/mlflow/experiments/search?max_results=9"
    with urllib.request.urlopen(url, timeout=TIMEOUT) as response:
        shown = {(experiment["name"],) for experiment in json.load(response)["experiments"]}
    with pyrqlite.connect(program.url) as connection:
        assert shown == set(connection.execute("SELECT name FROM experiments"))
