"""Four Optuna workers share a study."""

import pytest

from tests.conformance.programs.running import Program

optuna = pytest.importorskip("optuna")
PROGRAM = "Optuna"


def test_trials(program: Program) -> None:
    first = program.start()
    first.wait_for("Trial 0 finished")
    workers = [program.start() for _ in range(3)]
    for worker in workers:
        worker.wait_for("finished")
    program.lose(first)
    for worker in workers:
        worker.finish()
    study = optuna.load_study(storage=f"sqlite+rqlite://{program.url[7:]}/", study_name="curve")
    states = [trial.state.name for trial in study.trials]
    assert states.count("COMPLETE") >= 32
    assert states.count("RUNNING") <= 1  # the killed worker's trial
    assert len(states) == states.count("COMPLETE") + states.count("RUNNING")
    assert [trial.number for trial in study.trials] == list(range(len(states)))
