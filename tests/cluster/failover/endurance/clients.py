"""HTTP clients that generate load, and checks that print statistics and yield each violation."""

import random
import threading
import time
import uuid
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from http.client import HTTPException
from statistics import median

from tests.cluster.failover.endurance.deployment import BALANCE, SITES, Deployment, Site
from tests.support.plain_http import send_once

# Each client makes one transfer and reads one page per period.
PERIOD_SECONDS = 1.0
_WRONG_BALANCES = """
    SELECT count(*) FROM bank_account AS a WHERE balance != ?
        - (SELECT total(amount) FROM bank_transfer WHERE source_id = a.id)
        + (SELECT total(amount) FROM bank_transfer WHERE target_id = a.id)
"""
_MAX_SECONDS = 10.0


@dataclass(frozen=True)
class Page:
    """A request and its outcome. `is_wrong` marks an error that no fault can justify."""

    site: Site
    name: str
    token: str
    seconds: float
    error: str | None = None
    is_wrong: bool = False
    is_committed: bool = False
    is_unknown: bool = False


def visit(site: Site, name: str) -> Page:
    """Request a page."""
    token, began = uuid.uuid4().hex, time.monotonic()
    try:
        fields = send_once(f"http://{site.machine}", "GET", f"/{name}/{token}", timeout=120).json
    except (OSError, HTTPException, ValueError) as error:
        message = f"no response from the worker: {error!r}"
        fields = {"error": message, "is_wrong": True, "is_unknown": True}
    return Page(site, name, token, time.monotonic() - began, **fields)


@contextmanager
def run_clients() -> Iterator[list[Page]]:
    """Run all clients during the block, and yield the list that collects their results."""
    pages: list[Page] = []
    stopped = threading.Event()

    def client(site: Site) -> None:
        pause = random.uniform(0, PERIOD_SECONDS)
        while not stopped.wait(pause):
            due = time.monotonic() + PERIOD_SECONDS
            pages.append(visit(site, "transfer"))
            pages.append(visit(site, "read"))
            pause = due - time.monotonic()

    sites = [site for site in SITES for _ in range(site.workers)]
    with ThreadPoolExecutor(len(sites)) as pool:
        clients = [pool.submit(client, site) for site in sites]
        try:
            yield pages
        finally:
            stopped.set()
    for future in clients:
        future.result()


def check_pages(pages: Sequence[Page], *, allows_errors: bool) -> Iterator[str]:
    """Check the responses and their latency during one fault."""
    for site in SITES:
        own = [page for page in pages if page.site == site]
        times = [page.seconds for page in own]
        errors = Counter(page.error.partition(":")[0] for page in own if page.error)
        print(
            f"    {site.name:10}{len(own):4} pages, median {median(times) * 1000:3.0f} ms",
            f"longest {max(times):4.1f} s",
            *(f"{count} {name}" for name, count in errors.items()),
            sep=", ",
        )
        if max(times) > _MAX_SECONDS:
            slowest = own[times.index(max(times))]
            yield f"{site.name}: a {slowest.name} took {slowest.seconds:.1f} s ({slowest.error or 'no error'})"
        yield from {
            f"{site.name}: {page.error}"
            for page in own
            if page.is_wrong or (page.error and not allows_errors)
        }


def check_books(deployment: Deployment, pages: Sequence[Page]) -> Iterator[str]:
    """Compare the stored data with all outcomes reported to clients so far."""
    execute = deployment.connection.execute
    stored = Counter(token for (token,) in execute("SELECT token FROM bank_transfer"))
    acknowledged = {page.token for page in pages if page.is_committed}
    unknown = {page.token for page in pages if page.is_unknown}
    counts = {
        "lost": len(acknowledged - stored.keys()),
        "applied twice": stored.total() - len(stored),
        "refused but applied": len(stored.keys() - acknowledged - unknown),
        "wrong balances": execute(_WRONG_BALANCES, [BALANCE]).fetchone()[0],
    }
    print(
        f"    {len(acknowledged)} transfers acknowledged, {len(unknown)} unknown",
        *(f"{count} {name}" for name, count in counts.items()),
        sep=", ",
    )
    yield from (f"{count} {name}" for name, count in counts.items() if count)
