"""A WSGI application that sells one item per request. The path selects the interface."""

import os
import time
from collections.abc import Callable
from contextlib import closing
from typing import Any

import django
from django.conf import settings
from django.db import connection as django_connection
from django.db import transaction
from sqlalchemy import NullPool, create_engine

import pyrqlite

URL = os.environ["DATABASE_URL"]
settings.configure(DATABASES={"default": {"ENGINE": "django_rqlite", "NAME": URL}})
django.setup()
engine = create_engine(f"sqlite+rqlite://{URL.partition('://')[2]}", poolclass=NullPool)

# With --preload, this creates the driver's shared state before gevent patches anything.
at_startup = pyrqlite.connect(URL, autocommit=True)
at_startup.execute("SELECT sold FROM stock").fetchall()


def sell(execute: Callable[[str], Any], lock: str = "") -> int:
    (sold,) = execute(f"SELECT sold + 1 FROM stock WHERE id = 1 {lock}").fetchone()
    time.sleep(0)  # switch to other requests while the lock is held
    execute(f"UPDATE stock SET sold = {sold} WHERE id = 1")
    return int(sold)


def with_dbapi() -> int:
    with closing(pyrqlite.connect(URL)) as connection, connection.transaction():
        return sell(connection.execute, "FOR UPDATE")


def with_shared_connection() -> int:
    (row,) = at_startup.execute("UPDATE stock SET sold = sold + 1 WHERE id = 1 RETURNING sold")
    return int(row[0])


def with_sqlalchemy() -> int:
    with engine.begin() as connection:
        connection.exec_driver_sql("BEGIN IMMEDIATE")
        return sell(connection.exec_driver_sql)


def with_django() -> int:
    with closing(django_connection), transaction.atomic():
        return sell(django_connection.cursor().execute)


VIEWS = {
    "/dbapi": with_dbapi,
    "/shared": with_shared_connection,
    "/sqlalchemy": with_sqlalchemy,
    "/django": with_django,
}


def application(environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
    sold = VIEWS[environ["PATH_INFO"]]()
    start_response("200 OK", [])
    return [str(sold).encode()]
