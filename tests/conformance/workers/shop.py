"""The application that the workers run. Each request or task is a *job* that records one sale.

A job's time limit expires when the test says so, instead of after some seconds, so that it always
hits the intended step. It reaches the job as it would in production. `TIME_LIMIT` says how:

- gevent: the hub raises `gevent.Timeout` in the job's greenlet.
- celery: the pool's signal handler raises `SoftTimeLimitExceeded`.
- asyncio: the view is cancelled, but the thread that runs the job continues.
- deadline: nothing can interrupt a thread, so the job uses the driver's `deadline` option.
"""

import asyncio
import json
import logging
import os
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import Any

import django
from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.db import models, transaction
from django.http import HttpResponse
from django.urls import path

from pyrqlite._database.state import lock_queue
from tests.conformance.workers.journal import Journal

TIME_LIMIT = os.environ["TIME_LIMIT"]
POLL_SECONDS = 0.05
journal = Journal(Path(os.environ["JOURNAL"]))

if "SLOW_SECONDS" in os.environ:
    lock_queue.SLOW_SECONDS = float(os.environ["SLOW_SECONDS"])


def database(**options: float) -> dict[str, object]:
    return {
        "ENGINE": "django_rqlite",
        "NAME": os.environ["DATABASE_URL"],
        # Django advises against persistent connections where each request has a new thread.
        "CONN_MAX_AGE": 0 if TIME_LIMIT in ("gevent", "asyncio") else None,
        "OPTIONS": options,
    }


logging.basicConfig()  # the tests look for warnings and tracebacks in the output
settings.configure(
    ALLOWED_HOSTS=["*"],
    DATABASES={
        "default": database(),
        "impatient": database(lock_timeout=1),
        "deadline": database(deadline=3),
    },
    ROOT_URLCONF=__name__,
    SECRET_KEY="test",
)
django.setup()


class Total(models.Model):
    sold = models.IntegerField()

    class Meta:
        app_label = "shop"


class Sale(models.Model):
    job = models.TextField()
    is_counted = models.BooleanField()

    class Meta:
        app_label = "shop"


def sell_in_block(job: str, using: str, holds_lock: bool) -> None:
    totals = Total.objects.using(using)
    with transaction.atomic(using):
        totals.update(sold=totals.get().sold + 1)
        Sale.objects.using(using).create(job=job, is_counted=True)
        transaction.on_commit(lambda: journal.record(job, "on_commit"), using)
        journal.record(job, "locked")

        while holds_lock and not journal.read(job, "release"):
            totals.get()  # an idle block would give up the lock
            time.sleep(POLL_SECONDS)


def sell_without_block(job: str, using: str) -> None:
    Sale.objects.using(using).create(job=job, is_counted=False)
    transaction.on_commit(lambda: journal.record(job, "on_commit"), using)


@contextmanager
def gevent_time_limit(job: str) -> Iterator[None]:
    import gevent

    def expire(greenlet: Any) -> None:
        while not journal.read(job, "expire"):
            gevent.sleep(POLL_SECONDS)
        gevent.kill(greenlet, gevent.Timeout())

    timer = gevent.spawn(expire, gevent.getcurrent())
    try:
        yield
    finally:
        timer.kill()


def run_job(
    job: str,
    using: str = "default",
    has_block: bool = True,
    holds_lock: bool = False,
    has_time_limit: bool = False,
    next_job: str | None = None,
) -> None:
    """Record a sale and report the outcome. Then run `next_job` on the same connection."""
    if has_time_limit and TIME_LIMIT == "deadline":
        using = "deadline"

    time_limit: AbstractContextManager[None] = nullcontext()
    if has_time_limit and TIME_LIMIT == "gevent":
        time_limit = gevent_time_limit(job)

    journal.record(job, "began", os.getpid())
    try:
        with time_limit:
            if has_block:
                sell_in_block(job, using, holds_lock)
            else:
                sell_without_block(job, using)
    except BaseException as error:  # gevent.Timeout is not an Exception
        print(f"{job}: {error!r}", flush=True)
        journal.record(job, "outcome", type(error).__name__)
    else:
        journal.record(job, "outcome", "committed")

    if next_job is not None:
        run_job(next_job, using)


def view(request: Any) -> Any:
    run_job(**json.loads(request.body))
    return HttpResponse()


async def async_view(request: Any) -> Any:
    arguments = json.loads(request.body)
    job = arguments["job"]

    task = asyncio.create_task(sync_to_async(run_job)(**arguments))
    while not (task.done() or journal.read(job, "expire")):
        await asyncio.sleep(POLL_SECONDS)

    journal.record(job, "cancelled", task.cancel())
    await asyncio.wait([task])
    if not task.cancelled():
        task.result()
    return HttpResponse()


urlpatterns = [path("", async_view if TIME_LIMIT == "asyncio" else view)]

if TIME_LIMIT == "celery":
    from tests.conformance.workers.broker import make_app

    # With this variable, Celery manages Django's connections, as it does in a real project.
    os.environ["DJANGO_SETTINGS_MODULE"] = __name__
    app = make_app(Path.cwd())
    app.task(name="run_job")(run_job)
elif TIME_LIMIT == "asyncio":
    app = get_asgi_application()
else:
    app = get_wsgi_application()
