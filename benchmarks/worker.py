"""The worker process for one client. Reads commands from stdin and writes JSON lines to stdout."""

import gc
import importlib.metadata
import json
import platform
import sys
import time
from collections.abc import Iterator, Sequence
from typing import Any

from benchmarks import data
from benchmarks.cases import CASES, Case, Session
from benchmarks.subjects import SUBJECTS


def main(subject_name: str, target: str) -> None:
    """Report the client library's version, then run commands until stdin is closed."""
    responses = sys.stdout
    sys.stdout = sys.stderr  # keep library output out of the responses
    subject = SUBJECTS[subject_name]
    session = Session(lambda: subject.connect(target))

    def respond(value: object) -> None:
        print(json.dumps(value), file=responses, flush=True)

    respond(_version(subject.distribution))
    for line in sys.stdin:
        verb, *rest = line.split()
        if verb == "load":
            respond(load(session))
        elif verb == "check":
            respond(list(check(session, CASES[rest[0]], int(rest[1]))))
        elif verb == "run":
            respond(run(session, CASES[rest[0]], int(rest[1])))
        else:
            raise ValueError(f"no such command: {line!r}")


def _version(distribution: str) -> str:
    return importlib.metadata.version(distribution) if distribution else platform.python_version()


def load(session: Session) -> int:
    """Create and populate the tables, and return the row count."""
    for table in data.TABLES:
        session.client.execute(table)
    session.client.executemany(data.FILL, data.stored_rows())
    return data.STORED


def run(session: Session, case: Case, count: int) -> float:
    """Run `count` operations and return the elapsed seconds."""
    inputs = case.make_input(count)
    if case.writes:
        session.client.execute(data.EMPTY)
    gc.collect()
    start = time.perf_counter()
    case.run(session, inputs)
    return time.perf_counter() - start


def check(session: Session, case: Case, count: int) -> Iterator[str]:
    """Run a case and yield a description of each error in its results."""
    inputs = case.make_input(count)
    if case.writes:
        session.client.execute(data.EMPTY)
    result = case.run(session, inputs)
    rows = session.client.query(data.WRITTEN) if case.writes else result
    yield from differences(case.expected(inputs), rows or [])


def differences(expected: Sequence[data.Row], rows: Sequence[Sequence[Any]]) -> Iterator[str]:
    """Describe how `rows` differs from `expected` in row count, values and types."""
    if len(rows) != len(expected):
        yield f"{len(rows)} rows instead of {len(expected)}"
        return
    for column, wanted in enumerate(zip(*expected, strict=True)):
        pairs = [(want, row[column]) for want, row in zip(wanted, rows, strict=True)]
        values = sum(want != got for want, got in pairs)
        types = {type(got).__name__ for want, got in pairs if type(want) is not type(got)}
        if values:
            yield f"column {column + 1} has {values} wrong values of {len(pairs)}"
        if types:
            kind = type(wanted[0]).__name__
            count = sum(type(want) is not type(got) for want, got in pairs)
            type_names = ", ".join(sorted(types))
            yield f"column {column + 1} has {type_names} instead of {kind} in {count} of {len(pairs)} rows"
