"""Reads by key from a node's file, over HTTP, and from a plain SQLite file."""

from __future__ import annotations

import argparse
import sqlite3
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import django
from django.conf import settings
from django.db import models
from sqlalchemy import Engine, create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

import pyrqlite
from benchmarks.ratios import times_faster
from benchmarks.servers import best_server

KEYS = range(200)


class Base(DeclarativeBase):
    """The one table."""


class Item(Base):
    """A row, for SQLAlchemy."""

    __tablename__ = "item"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    price: Mapped[float]


def django_model(url: str, file: Path) -> Any:
    """Set Django up, and return its model of the table."""
    databases = {
        "local": {"ENGINE": "django_rqlite", "NAME": url, "OPTIONS": {"local": "auto"}},
        "HTTP": {"ENGINE": "django_rqlite", "NAME": url},
        "SQLite": {"ENGINE": "django.db.backends.sqlite3", "NAME": file},
    }
    settings.configure(DATABASES={"default": {}, **databases})
    django.setup()

    class DjangoItem(models.Model):
        name = models.TextField()
        price = models.FloatField()

        class Meta:
            app_label, db_table = "benchmark", "item"

    return DjangoItem


def by_driver(connection: Any) -> list[str]:
    """Read each row, and return the names."""
    sql = "SELECT id, name, price FROM item WHERE id = ?"
    return [connection.execute(sql, (key,)).fetchone()[1] for key in KEYS]


def by_sqlalchemy(engine: Engine) -> list[str]:
    """Read each row in one session, and return the names."""
    with Session(engine) as session:
        return [session.get_one(Item, key).name for key in KEYS]


def by_django(objects: Any) -> list[str]:
    """Read each row, and return the names."""
    return [objects.get(pk=key).name for key in KEYS]


def compare(
    rounds: int, title: str, read: Callable[[Any], list[str]], sources: Mapping[str, Any]
) -> None:
    """Read from the sources in turn, and print the ratios."""
    seconds: dict[str, list[float]] = {name: [] for name in sources}
    for source in sources.values():
        assert read(source) == [f"item {key}" for key in KEYS]
    for number in range(rounds):
        for name in sorted(sources, reverse=bool(number % 2)):
            began = time.perf_counter()
            read(sources[name])
            seconds[name].append(time.perf_counter() - began)
    http, sqlite = (times_faster(seconds["local"], seconds[name]) for name in ("HTTP", "SQLite"))
    print(f"{title:28}{http!s:24}{sqlite}")


def measure(url: str, file: Path, rounds: int) -> None:
    """Fill both databases, and compare each way to read them."""
    with (
        closing(pyrqlite.connect(url, autocommit=True, local="auto")) as local,
        closing(pyrqlite.connect(url, autocommit=True)) as http,
        closing(sqlite3.connect(file)) as plain,
    ):
        for connection in (local, plain):
            connection.execute("PRAGMA journal_mode = WAL")
            connection.execute("CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT, price REAL)")
            rows = [(key, f"item {key}", key / 4) for key in KEYS]
            connection.executemany("INSERT INTO item VALUES (?, ?, ?)", rows)
            connection.commit()
        print(f"{'local is times as fast as':28}{'HTTP':24}SQLite")
        show = partial(compare, rounds)
        show("driver", by_driver, {"local": local, "HTTP": http, "SQLite": plain})
    nodes = url.replace("http", "rqlite")
    urls = {"local": f"{nodes}/?local=auto", "HTTP": nodes, "SQLite": f"sqlite:///{file}"}
    for level in ("AUTOCOMMIT", "SERIALIZABLE"):
        engines = {name: create_engine(urls[name], isolation_level=level) for name in urls}
        show(f"SQLAlchemy, {level}", by_sqlalchemy, engines)
    model = django_model(url, file)
    show("Django", by_django, {name: model.objects.using(name) for name in urls})


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    parser.add_argument("--rounds", type=int, default=30, help="more are surer (default 30)")


def run(options: argparse.Namespace) -> None:
    """Measure and print."""
    with tempfile.TemporaryDirectory() as folder, best_server(Path(folder, "node")) as server:
        if not server.real:
            sys.exit("this needs rqlited: put it on PATH, or set RQLITED_PATH")
        measure(server.url, Path(folder, "plain.db"), options.rounds)
