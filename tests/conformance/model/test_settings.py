"""The model checker runs the driver with production settings."""

from typing import Any

import pytest

from pyrqlite._transaction.validation.commit import Committer
from tests.conformance.model.histories import random_program
from tests.conformance.model.program import Program
from tests.conformance.model.search import Checker
from tests.support.generators.steps import Step


@pytest.mark.parametrize(("pause", "rechecks"), [(0.0, False), (0.05, True)])
def test_delay_determines_whether_commit_rechecks_reads(
    checker: Checker, monkeypatch: pytest.MonkeyPatch, pause: float, rechecks: bool
) -> None:
    repeated: list[Any] = []
    find = Committer._entries_to_recheck

    def spy(commit: Committer) -> list[Any]:
        repeated.extend(found := find(commit))
        return found

    monkeypatch.setattr(Committer, "_entries_to_recheck", spy)
    setup = (
        "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, n INT)",
        "INSERT INTO t VALUES (1, 'a\ufffd', 0)",
    )
    steps = (
        Step(0, "execute", "SELECT * FROM t WHERE id = 1"),
        Step(0, "execute", "UPDATE t SET n = 1 WHERE id = 1"),
        Step(0, "commit", pause=pause),
    )
    assert checker.difference(Program(setup, steps, ("serializable",))) is None
    assert bool(repeated) == rechecks


def test_seed_determines_delays() -> None:
    programs = [random_program(seed) for seed in range(8)]
    assert programs == [random_program(seed) for seed in range(8)]
    commits = [step for program in programs for step in program.steps if step.call == "commit"]
    assert {0.0, 0.05} <= {step.pause for step in commits}
    assert any("\ufffd" in repr(program) for program in programs)
