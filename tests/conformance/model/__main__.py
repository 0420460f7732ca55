"""Compare the driver with SQLite, and print a small program for each difference."""

import gc
import logging
import random
import sys
from argparse import ArgumentParser
from collections import Counter
from collections.abc import Iterable
from itertools import count
from pathlib import Path

from tests.conformance.model import histories
from tests.conformance.model.jobs import batch_program, job_program
from tests.conformance.model.large_tables import large_program, tied_program
from tests.conformance.model.program import Program
from tests.conformance.model.search import Checker, refuses_too_much
from tests.support.servers import SERVERS

# The options that replace `random_program`.
GENERATORS = {
    "--large": (large_program, "hundreds of rows, and statistics"),
    "--ties": (tied_program, "writes that choose among tied rows"),
    "--batches": (batch_program, "imports in chunks"),
    "--low-limits": (job_program, "jobs, with lowered fetch limits"),
    "--readers": (histories.reader_program, "readers whose results change"),
}


def first_seed(text: str) -> int:
    return random.randrange(10**9) if text == "random" else int(text)


def main() -> int:
    parser = ArgumentParser(prog="python -m tests.conformance.model", description=__doc__)
    add = parser.add_argument
    add("--statements", type=int, default=10_000, help="number of statements to run")
    add("--seed", type=first_seed, default=0, help="first seed or 'random'; each program adds 1")
    add("--steps", type=int, default=histories.STEPS, help="steps per program; more is faster")
    add("--server", choices=SERVERS, default="embedded")
    add("--small", action="store_true", help="run all small histories instead")
    for option, (generate, text) in GENERATORS.items():
        add(option, dest="generate", action="store_const", const=generate, help=text)
    add("--replica", action="store_true", help="the clients read a replica")
    add("--stand-ins", action="store_true", help="every value counts as large")
    add("--shrink", type=int, default=sys.maxsize, help="differences to shrink per kind")
    add("--oracle", type=Path, help="a folder with the apsw for the server's SQLite")
    options = parser.parse_args()
    print(f"# To repeat this run, use --seed {options.seed}", flush=True)

    # Each lost response would log a warning.
    logging.getLogger("pyrqlite").setLevel(logging.ERROR)
    # Collect rarely, because every full collection scans the large plan caches.
    gc.set_threshold(100_000)
    generate = options.generate or histories.random_program
    generated = (generate(seed, options.steps) for seed in count(options.seed))
    programs: Iterable[Program] = histories.small_programs() if options.small else generated
    if options.replica:
        programs = map(histories.with_replica, programs, count(options.seed))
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
