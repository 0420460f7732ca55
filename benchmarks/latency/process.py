"""Run the application in a worker process, which has its own Django settings and replica."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from multiprocessing import get_context
from multiprocessing.managers import BaseManager
from typing import Any
from urllib.parse import urlsplit

import django
from django.conf import settings

_APPS = ["admin", "auth", "contenttypes", "sessions", "messages"]


def _make_application(url: str, user: int) -> object:
    database: dict[str, object] = {"ENGINE": "django_rqlite", "NAME": url}
    address = urlsplit(url)
    if address.scheme == "postgresql":
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}
        database |= {"USER": address.username, "HOST": address.hostname, "PORT": address.port}
    settings.configure(
        ALLOWED_HOSTS=["testserver"],
        DATABASES={"default": database | {"CONN_MAX_AGE": None}},
        INSTALLED_APPS=[*(f"django.contrib.{app}" for app in _APPS), "benchmarks.latency"],
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
            "django.contrib.messages.middleware.MessageMiddleware",
        ],
        MIGRATION_MODULES=dict.fromkeys(_APPS),
        ROOT_URLCONF="benchmarks.latency.application",
        SECRET_KEY="benchmark",
    )
    django.setup()
    from benchmarks.latency.application import Application

    return Application(url, user)


class _Manager(BaseManager):
    """Hosts an `Application` in a child process."""


_Manager.register("Application", _make_application)


@contextmanager
def running_worker(url: str, user: int) -> Iterator[Any]:
    """Yield a proxy with the methods of an `Application`."""
    with tempfile.TemporaryDirectory() as folder, _Manager(ctx=get_context("spawn")) as manager:
        if url.startswith("http:"):  # node discovery would bypass the delay
            url += f"/?discovery=false&replica={folder}/replica.db"
        yield manager.Application(url, user)
