"""A quiet process: quiet_client.py URL sync|asyncio

For each line of input, it advances all of its clocks by over a minute, runs that job on a new
connection, and prints a `Report` as JSON. The clocks are replaced before the driver is imported,
which keeps references to them.
"""

import json
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any, TypedDict

PAUSE = 70.0


class Report(TypedDict):
    """The probes and requests of one job, each as "URL PATH", and how often it met silence."""

    probes: list[str]
    background_probes: list[str]
    requests: list[str]
    waits: int


@contextmanager
def watched(report: Report, io_operation: Any) -> Iterator[tuple[Any, list[Any]]]:
    """Yield the probes to send and a list for their results. Afterwards, record them."""
    verdicts, results = [], []

    def enough(so_far: Any) -> bool:
        verdicts.append(io_operation.enough(so_far))
        return verdicts[-1]

    yield io_operation._replace(enough=enough), results

    awaited = [send for send in io_operation.sends if not send.request.is_background]
    for send in io_operation.sends:
        kept = report["probes"] if send in awaited else report["background_probes"]
        kept.append(f"{send.node} {send.request.path}")

    has_timed_out = not any(verdicts) and len(results) < len(awaited)
    has_slow_list = any(
        b"timeout waiting" in getattr(each.outcome, "body", b"") for each in results
    )
    if awaited and (has_timed_out or has_slow_list):
        report["waits"] += 1


def watch_driver(report: Report) -> None:
    """Make both runners record their probes, and the driver its requests."""
    from pyrqlite import _runner, events
    from pyrqlite.aio import _runner as async_runner

    send_in_threads = _runner.send_in_threads
    send_in_tasks = async_runner._send_all

    def in_threads(io_operation: Any, send: Any) -> Any:
        with watched(report, io_operation) as (probes, results):
            results += send_in_threads(probes, send)
        return results

    async def in_tasks(io_operation: Any, send: Any) -> Any:
        with watched(report, io_operation) as (probes, results):
            results += await send_in_tasks(probes, send)
        return results

    def record_requests(call: events.Call) -> None:
        sent = [each for each in call.requests if each.target.startswith("/db/")]
        report["requests"] += [f"{each.node} {each.target.partition('?')[0]}" for each in sent]

    _runner.send_in_threads = in_threads
    async_runner._send_all = in_tasks
    events.listeners.append(record_requests)


def main(url: str, mode: str) -> None:
    skipped = 0.0
    for name in ("monotonic", "perf_counter", "time"):
        real = getattr(time, name)
        setattr(time, name, lambda real=real: real() + skipped)

    report = Report()
    watch_driver(report)

    from tests.support.io_modes import ASYNCIO, SYNC
    from tests.support.rqlited import wait_until

    io_mode = ASYNCIO if mode == "asyncio" else SYNC

    for job in sys.stdin:
        skipped += PAUSE
        report.update(probes=[], background_probes=[], requests=[], waits=0)

        with closing(io_mode.connect(url, autocommit=True)) as connection:
            connection.execute("SELECT count(*) FROM visit WHERE id = 1").fetchall()
            if job == "write\n":
                with connection.transaction():
                    connection.execute("INSERT INTO visit (client) VALUES (?)", [mode])
            capabilities = connection._session.database.capabilities
        print(json.dumps(report), flush=True)

        # A real pause is long enough for this.
        wait_until(lambda known=capabilities: not known.is_list_pending, what="the versions arrive")


if __name__ == "__main__":
    main(*sys.argv[1:])
