"""The sqlite-utils CLI creates a table, and two processes fill it through the Python API."""

import pytest

import pyrqlite
from tests.conformance.programs.running import SCENARIOS, Program

pytest.importorskip("sqlite_utils")
PROGRAM = "Without a change"


@pytest.mark.slow
def test_rows(program: Program) -> None:
    program.start().finish()
    load = f"{program.command.partition(' -- ')[0]} -- python {SCENARIOS}/load_stars.py"
    first = program.start(" ".join(map(str, range(10, 999, 2))), command=load)
    first.wait_for("\n20\n")
    second = program.start(" ".join(map(str, range(11, 99, 2))), command=load)
    second.wait_for("\n21\n")
    program.lose(first)
    second.finish()
    acknowledged = {int(word) for word in (first.output + second.output).split()}
    with pyrqlite.connect(program.url) as connection:
        stored = {key for (key,) in connection.execute("SELECT id FROM star")}
    assert acknowledged <= stored
    assert len(stored - acknowledged) <= 1
