"""Programs that import rows in chunks, with limits so low that three rows are a large batch."""

from collections.abc import Iterator
from itertools import count
from random import Random

from tests.conformance.model.program import LOCKING_MODES, Mode, Program
from tests.support.generators.schemas import random_schema
from tests.support.generators.statements import Statements
from tests.support.generators.steps import Step


def batch_program(seed: int, length: int) -> Program:
    """Return a program in which one client imports, and another writes to the same tables."""
    random = Random(seed)
    schema = random_schema(random)
    statements = Statements(random, schema)
    setup = [*schema.statements, *statements.first_rows(5)]

    steps: list[Step] = []
    numbers = count(20)
    while len(steps) < length:
        steps += _import(statements, numbers)

    modes: list[Mode] = ["serializable", "serializable", "read committed", *LOCKING_MODES]
    return Program(
        tuple(setup),
        tuple(steps),
        (random.choice(modes), "autocommit"),
        fk=random.random() < 0.7,
        asyncio=random.random() < 0.1,
        large_batch=random.choice([1, 2, 2, 2, 10]),
    )


def _import(statements: Statements, numbers: Iterator[int]) -> Iterator[Step]:
    random = statements.random
    statements.turn_to_any_table()
    if random.random() < 0.5:
        yield Step(0, "begin")

    # Only consecutive batches with the same SQL are left out of a dry run.
    kind = random.choice(["append", "append", "upsert", "overwrite", "any"])
    for _ in range(random.randint(2, 7)):
        if kind == "append":
            chosen = [next(numbers) for _ in range(3)]
            if random.random() < 0.15:
                chosen[-1] -= 4  # a key of the previous chunk
            yield statements.append(chosen)
        elif kind == "upsert":
            chosen = [random.randint(1, 8), next(numbers), next(numbers)]
            yield statements.append(chosen, " ON CONFLICT (<unique>) DO UPDATE SET n = n - 1")
        elif kind == "overwrite":
            yield statements.many_by_key("UPDATE <t> SET n = $n")
        else:
            yield statements.many()

        chance = random.random()
        if chance < 0.15:
            yield statements.step("<change>")._replace(client=1)
        elif chance < 0.25:
            yield statements.step(random.choice(["<read>", "<write>", "<state>"]))
        elif chance < 0.35:
            statements.turn_to_any_table()
        elif chance < 0.4:  # take a key that may have just been imported
            yield statements.append([next(numbers) - 1])._replace(client=1)

    yield Step(0, "commit", pause=random.choice([0, 0.05]))
