"""HTTP clients that generate load and record each response."""

import random
import threading
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from http.client import HTTPException

from tests.cluster.failover.endurance.deployment import SITES, Site
from tests.support.plain_http import send_once

# Each client makes one transfer and reads one page per period.
PERIOD_SECONDS = 1.0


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
