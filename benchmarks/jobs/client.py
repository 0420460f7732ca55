"""The functions that run in a client process. Models can be imported only after `set_up`."""

import time
from threading import Event
from urllib.parse import urlsplit

PAUSE_SECONDS = 0.1


def set_up(url: str) -> None:
    """Configure Django for the database at `url`."""
    import django
    from django.conf import settings

    address = urlsplit(url)
    database = {"ENGINE": "django_rqlite", "HOST": address.hostname, "PORT": address.port}
    if address.scheme == "postgresql":
        database.update(ENGINE="django.db.backends.postgresql", NAME="postgres", USER="postgres")

    settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["benchmarks.jobs"])
    django.setup()


def create(rows: int) -> None:
    """Create and fill the tables."""
    from benchmarks.jobs import models

    models.create(rows)


def checksums() -> dict[str, str]:
    """Return a checksum for each table."""
    from benchmarks.jobs import models

    return models.checksums()


def visit() -> None:
    """Commit a small transaction, as a web request would."""
    from django.db import transaction

    from benchmarks.jobs.models import Visit

    with transaction.atomic():
        Visit.objects.create(page="/")


def visit_until(finished: Event) -> tuple[float, int]:
    """Keep writing. Return the seconds of the slowest transaction, and the number that failed."""
    from django.db import OperationalError

    slowest = 0.0
    failures = 0
    while True:
        began = time.perf_counter()
        try:
            visit()
        except OperationalError:
            failures += 1
        slowest = max(slowest, time.perf_counter() - began)

        if finished.wait(PAUSE_SECONDS):
            return slowest, failures


def run_job(name: str, rows: int) -> tuple[str, float]:
    """Run a job, and return its description and its seconds."""
    from benchmarks.jobs import workloads

    began = time.perf_counter()
    description = getattr(workloads, name)(rows)
    return description, time.perf_counter() - began
