"""The functions that run in a client process.

The process imports this module before it knows which checkout to use, so module-level imports must
not load pyrqlite.
"""

import cProfile
import gc
import logging
import os
import pstats
import resource
import time
import warnings
from contextlib import nullcontext
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.operations.registry import OPERATIONS, Steps, target
from benchmarks.postgres.checkout import import_driver

_MODULES = (
    "django_contrib",
    "django_writes",
    "django_queries",
    "django_tools",
    "sqlalchemy_orm",
    "data_frames",
    "dbapi",
)

_calls: list[Any] = []
_prepared: list[Steps] = []


class Run(NamedTuple):
    """An operation's result, and its cost as the client sees it."""

    result: str
    cpu_seconds: float
    requests: int
    dry_runs: int
    kilobytes: float


def set_up(url: str, tree: Path, folder: Path) -> dict[str, int]:
    """Create the tables with the driver from `tree`. Return each operation's small size."""
    import_driver(tree, "django_rqlite", "sqlalchemy_rqlite")
    import django

    from pyrqlite import events

    warnings.simplefilter("ignore")
    logging.disable()
    target.url = url
    target.tree = tree
    target.folder = folder

    os.environ["DJANGO_SETTINGS_MODULE"] = "benchmarks.operations.shop.settings"
    django.setup()
    for name in _MODULES:
        import_module(f"benchmarks.operations.{name}")

    from benchmarks.operations.shop.data import command
    from benchmarks.operations.sqlalchemy_orm import Base, engine

    command("migrate", run_syncdb=True)
    command("createcachetable")
    Base.metadata.create_all(engine())

    events.listeners.append(_calls.append)
    gc.freeze()  # otherwise, the collection before each run would take longer than most runs
    return {name: size for name, (_, size) in OPERATIONS.items()}


def prepare(name: str, size: int) -> None:
    """Run an operation up to the part that is timed."""
    from benchmarks.operations.dbapi import db, lite

    db().rollback()  # the previous operation may have failed
    lite().rollback()

    function, _ = OPERATIONS[name]
    steps = function(size)
    next(steps)
    _prepared[:] = [steps]

    _calls.clear()
    gc.collect()


def finish(is_profiled: bool = False) -> Run:
    """Run the timed part of the prepared operation."""
    steps = _prepared.pop()
    profiler = cProfile.Profile() if is_profiled else nullcontext()

    began = _cpu_seconds()
    try:
        with profiler:
            next(steps)
    except StopIteration as end:
        cpu_seconds = _cpu_seconds() - began
        result = repr(end.value)
    else:
        raise AssertionError("an operation must yield only once")

    if is_profiled:
        pstats.Stats(profiler).strip_dirs().sort_stats("cumtime").print_stats(70)

    requests = [request for call in _calls for request in call.requests]
    dry_runs = sum(len(call.dry_runs) for call in _calls)
    size = sum(request.sent_bytes + request.received_bytes for request in requests)
    return Run(result, cpu_seconds, len(requests), dry_runs, size / 1000)


def _cpu_seconds() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime
