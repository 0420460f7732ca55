"""A DBOS process is killed during a workflow, and a new process finishes the workflow."""

import pytest

from tests.conformance.programs.running import Program

pytest.importorskip("dbos")
PROGRAM = "DBOS"


@pytest.mark.slow
def test_workflow(program: Program) -> None:
    first = program.start()
    first.wait_for("packing tea")
    program.lose(first)
    second = program.start(command="python shop.py")
    second.wait_for("sent tea")
    assert "took money" not in second.output
    assert "sent" not in first.output
