"""Run an application in a worker process, which has its own Django settings."""

from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from multiprocessing import get_context
from typing import Any
from urllib.parse import urlsplit

import django
import sqlalchemy as sa
from django.conf import settings
from django.db import connection
from django.utils.module_loading import import_string

_APPS = ["admin", "auth", "contenttypes", "sessions", "messages"]

# Set only in a worker process.
_application: Any = None


def create_engine(url: str, options: dict[str, Any], scheme: str = "sqlite+rqlite") -> sa.Engine:
    """Return a SQLAlchemy engine. `options` and `scheme` apply only to rqlite."""
    address = urlsplit(url)
    if address.scheme == "postgresql":
        return sa.create_engine(f"postgresql+psycopg://{address.netloc}")
    return sa.create_engine(f"{scheme}://{address.netloc}/app", connect_args=options)


def wait_for_replica() -> None:
    """Wait until this worker's replica is ready, if it has one."""
    if "replica" not in connection.settings_dict["OPTIONS"]:
        return

    connection.ensure_connection()
    if not connection.connection.replica.wait(60):
        raise TimeoutError("the replica is not ready")


def _database_settings(url: str, options: dict[str, Any]) -> dict[str, object]:
    address = urlsplit(url)
    if address.scheme != "postgresql":
        return {"ENGINE": "django_rqlite", "HOST": address.netloc, "OPTIONS": options}

    return {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": "postgres",
        "USER": address.username,
        "HOST": address.hostname,
        "PORT": address.port,
        "CONN_MAX_AGE": None,  # a new connection for each request would slow PostgreSQL down
    }


def _start_application(
    name: str, url: str, options: dict[str, Any], arguments: dict[str, Any]
) -> None:
    global _application

    settings.configure(
        ALLOWED_HOSTS=["testserver"],
        DATABASES={"default": _database_settings(url, options)},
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

    _application = import_string(name)(url, options, **arguments)


def _call_application(method: str, *arguments: object) -> Any:
    return getattr(_application, method)(*arguments)


class _Worker:
    """Runs each call in the worker's main thread, because Django has a connection per thread."""

    def __init__(self, process: ProcessPoolExecutor) -> None:
        self._process = process

    def __getattr__(self, method: str) -> Callable[..., Any]:
        def call(*arguments: object) -> Any:
            return self._process.submit(_call_application, method, *arguments).result()

        return call


@contextmanager
def running_worker(name: str, url: str, options: dict[str, Any], **arguments: Any) -> Iterator[Any]:
    """Yield a proxy with the methods of an application.

    Args:
        name: The dotted path of the application's class, which receives the other arguments.
        url: The URL of rqlite or PostgreSQL.
        options: pyrqlite's connection options.
        **arguments: Further arguments for the class.
    """
    with ProcessPoolExecutor(1, get_context("spawn")) as process:
        process.submit(_start_application, name, url, options, arguments).result()
        yield _Worker(process)
