"""Compare the driver with SQLite, and print a small program for each difference."""

import gc
import logging
import random
import sys
from argparse import ArgumentParser
from collections import Counter
from collections.abc import Callable, Iterable
from itertools import count
from pathlib import Path

from tests.conformance.model.batches import batch_program
from tests.conformance.model.histories import (
    STEPS,
    random_program,
    reader_program,
    small_programs,
    with_replica,
)
from tests.conformance.model.jobs import job_program
from tests.conformance.model.large_tables import large_program, tied_program
from tests.conformance.model.program import Program
from tests.conformance.model.search import SERVERS, Checker, refuses_too_much


def first_seed(text: str) -> int:
    return random.randrange(10**9) if text == "random" else int(text)


def main() -> int:
    parser = ArgumentParser(prog="python -m tests.conformance.model", description=__doc__)
    parser.add_argument(
        "--statements", type=int, default=10_000, help="number of statements to run"
    )
    parser.add_argument(
        "--seed", type=first_seed, default=0, help="first seed or 'random'; each program adds 1"
    )
    parser.add_argument(
        "--steps", type=int, default=STEPS, help="steps per program; more is faster"
    )
    parser.add_argument("--server", choices=SERVERS, default="embedded")
    parser.add_argument("--small", action="store_true", help="run all small histories instead")
    parser.add_argument("--large", action="store_true", help="hundreds of rows, and statistics")
    parser.add_argument("--ties", action="store_true", help="writes that choose among tied rows")
    parser.add_argument("--batches", action="store_true", help="imports in chunks")
    parser.add_argument("--low-limits", action="store_true", help="jobs, with lowered fetch limits")
    parser.add_argument("--readers", action="store_true", help="readers whose results change")
    parser.add_argument("--replica", action="store_true", help="the clients read a replica")
    parser.add_argument("--stand-ins", action="store_true", help="every value counts as large")
    parser.add_argument(
        "--shrink", type=int, default=sys.maxsize, help="differences to shrink per kind"
    )
    parser.add_argument(
        "--oracle", type=Path, help="a folder with the apsw that has the server's version of SQLite"
    )
    options = parser.parse_args()
    print(f"# To repeat this run, use --seed {options.seed}", flush=True)

    # Each lost response would log a warning.
    logging.getLogger("pyrqlite").setLevel(logging.ERROR)
    # Collect rarely, because every full collection scans the large plan caches.
    gc.set_threshold(100_000)
    generate: Callable[[int, int], Program] = random_program
    if options.large:
        generate = large_program
    elif options.ties:
        generate = tied_program
    elif options.batches:
        generate = batch_program
    elif options.low_limits:
        generate = job_program
    elif options.readers:
        generate = reader_program
    generated = (generate(seed, options.steps) for seed in count(options.seed))
    programs: Iterable[Program] = small_programs() if options.small else generated
    if options.replica:
        programs = map(with_replica, programs, count(options.seed))
    if options.stand_ins:
        programs = (program._replace(stand_ins=True) for program in programs)
    counts: Counter[str] = Counter()
    kinds: Counter[str] = Counter()
    with Checker(options.server, options.oracle) as checker:
        for seed, program in enumerate(programs, options.seed):
            counts["programs"] += 1
            if difference := checker.difference(program, counts):
                kinds[difference.kind] += 1
                shrinks = kinds[difference.kind] <= options.shrink
                text = checker.report(program, difference) if shrinks else difference
                print(f"# seed {seed}\n{text}", flush=True)
            if counts["statements"] >= options.statements and not options.small:
                break
    print(f"# {dict(counts)}\n# {kinds.total()} differences {dict(kinds)}")
    if refuses_too_much(counts):
        print("# The driver refuses too much.")
    return int(bool(kinds) or refuses_too_much(counts))


if __name__ == "__main__":
    sys.exit(main())
