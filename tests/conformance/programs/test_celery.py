"""Two Celery workers share a queue."""

import pytest

from tests.conformance.programs.running import Program

pytest.importorskip("celery")
PROGRAM = "Celery"
CALL = """python -c 'from tasks import add
for number in range(9): print(add.delay(number, 1).get(timeout=60), flush=True)'"""


def test_tasks(program: Program) -> None:
    workers = []
    for _ in range(2):  # the first one creates the queue
        workers.append(program.start("--concurrency 1 --loglevel INFO"))
        workers[-1].wait_for("ready")
    assert program.start(command=CALL).finish().split() == [str(n) for n in range(1, 10)]
    program.lose(workers[0])
    assert program.start(command=CALL).finish().split() == [str(n) for n in range(1, 10)]
