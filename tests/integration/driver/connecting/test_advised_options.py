"""The options that error messages advise work in every interface."""

import asyncio
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any

import pytest
from django.db.utils import ConnectionHandler
from sqlalchemy import NullPool, create_engine
from sqlalchemy.ext.asyncio import create_async_engine

import pyrqlite
from pyrqlite import dbapi2, sqlite3
from pyrqlite.options import Options
from tests.support.servers import Server


def of_driver(connect: Callable[..., Any], url: str, **options: Any) -> Any:
    with closing(connect(url, **options)) as connection:
        return connection.options


def of_engine(scheme: str, url: str, **options: Any) -> Any:
    engine = create_engine(url.replace("http", scheme), connect_args=options, poolclass=NullPool)
    with engine.connect() as connection:
        return connection.connection.options


def of_async_engine(scheme: str, url: str, **options: Any) -> Any:
    async def connect() -> Any:
        target = url.replace("http", scheme)
        engine = create_async_engine(target, connect_args=options, poolclass=NullPool)
        async with engine.connect() as connection:
            return (await connection.get_raw_connection()).driver_connection

    return asyncio.run(connect()).options


def of_django(url: str, **options: Any) -> Any:
    settings = {"ENGINE": "django_rqlite", "NAME": url, "OPTIONS": options}
    with closing(ConnectionHandler({"default": settings})["default"]) as wrapper:
        wrapper.ensure_connection()
        return wrapper.connection.options


INTERFACES: dict[str, Callable[..., Options[Any]]] = {
    "driver": partial(of_driver, pyrqlite.connect),
    "version 2": partial(of_driver, dbapi2.connect),
    "sqlite3": partial(of_driver, sqlite3.connect),
    "rqlite": partial(of_engine, "rqlite"),
    "async rqlite": partial(of_async_engine, "rqlite"),
    "sqlite+rqlite": partial(of_engine, "sqlite+rqlite"),
    "async sqlite+rqlite": partial(of_async_engine, "sqlite+rqlite"),
    "django": of_django,
}
ADVISED = {
    "lock_timeout": 90,
    "timeout": 120,
    "deadline": 150,
    "max_request_bytes": 1 << 30,
    "discovery": False,
    "level": "none",
}


@pytest.mark.every_case
@pytest.mark.parametrize("interface", INTERFACES)
def test_advised_options(server: Server, interface: str) -> None:
    connect = INTERFACES[interface]
    advised = dict(ADVISED)
    query = "&".join(f"{name}={value}" for name, value in advised.items())
    for options in (connect(server.url, **advised), connect(f"{server.url}/?{query}")):
        assert {name: getattr(options, name) for name in advised} == advised


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("interface", "default"), [("sqlite3", 5), ("sqlite+rqlite", 60), ("async sqlite+rqlite", 60)]
)
def test_sqlite3_timeout(server: Server, interface: str, default: int) -> None:
    connect = partial(INTERFACES[interface], server.url)
    assert connect().lock_timeout == default
    assert connect(timeout=2, lock_timeout=0).lock_timeout == 0
    options = connect(timeout=2)
    assert (options.lock_timeout, options.timeout) == (2, 60)


def test_version_2_takes_autocommit_from_the_url(server: Server) -> None:
    assert not INTERFACES["version 2"](f"{server.url}/?autocommit=false").autocommit
