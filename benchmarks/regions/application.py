"""A page and a write request in both frameworks. Import this module after `django.setup()`."""

from time import perf_counter
from typing import Any

import sqlalchemy as sa
from django.core.signals import request_finished, request_started
from django.db import connection, transaction
from sqlalchemy import orm

from benchmarks.latency.models import Item
from benchmarks.latency.process import create_engine, wait_for_replica
from django_rqlite import retry_on_conflict
from sqlalchemy_rqlite import run_transaction

_STOCK = 10**6


class _Base(orm.DeclarativeBase):
    pass


class _Item(_Base):
    __tablename__ = "latency_item"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    price: orm.Mapped[int]
    stock: orm.Mapped[int]


class _Django:
    def __init__(self, item: int, retries: bool) -> None:
        self._item = item
        decorate = retry_on_conflict if retries else transaction.atomic
        self._transaction = decorate(self._sell)

    def page(self) -> None:
        request_started.send(sender=None)
        Item.objects.get(pk=self._item)
        Item.objects.get(pk=100)
        Item.objects.count()
        list(Item.objects.order_by("id")[:10])
        list(Item.objects.order_by("price")[:10])
        request_finished.send(sender=None)

    def write(self) -> None:
        request_started.send(sender=None)
        self._transaction()
        request_finished.send(sender=None)

    def _sell(self) -> None:
        item = Item.objects.get(pk=self._item)
        item.stock -= 1
        item.save()


class _SQLAlchemy:
    def __init__(self, engine: sa.Engine, item: int, retries: bool) -> None:
        self._sessions = orm.sessionmaker(engine)
        self._item = item
        self._retries = retries

    def page(self) -> None:
        with self._sessions() as session:
            session.get(_Item, self._item)
            session.get(_Item, 100)
            session.query(_Item).count()
            session.query(_Item).order_by(_Item.id).limit(10).all()
            session.query(_Item).order_by(_Item.price).limit(10).all()

    def write(self) -> None:
        if self._retries:
            run_transaction(self._sessions, self._sell)
        else:
            with self._sessions.begin() as session:
                self._sell(session)

    def _sell(self, session: orm.Session) -> None:
        item = session.get_one(_Item, self._item)
        item.stock -= 1


class Application:
    """One worker's connections. `item` is the key of the row that only this worker writes."""

    def __init__(self, url: str, options: dict[str, Any], item: int, retries: bool) -> None:
        engine = create_engine(url, options, "rqlite" if retries else "sqlite+rqlite")
        self._frameworks = {
            "Django": _Django(item, retries),
            "SQLAlchemy": _SQLAlchemy(engine, item, retries),
        }
        self._item = item
        self._commits = 0

    def create(self) -> None:
        """Create and populate the table."""
        with connection.schema_editor() as editor:
            editor.create_model(Item)

        Item.objects.bulk_create(Item(pk=key, price=key, stock=_STOCK) for key in range(1, 201))

    def prepare(self, framework: str) -> None:
        """Wait for the replica, and warm up the connections and caches."""
        wait_for_replica()
        self.page(framework)
        self.write(framework)

    def page(self, framework: str) -> float:
        """Run five queries, and return the elapsed seconds."""
        start = perf_counter()
        self._frameworks[framework].page()
        return perf_counter() - start

    def write(self, framework: str) -> float:
        """Load a row, change it and commit, and return the elapsed seconds."""
        start = perf_counter()
        self._frameworks[framework].write()
        self._commits += 1
        return perf_counter() - start

    def keep_writing(self, framework: str, seconds: float) -> int:
        """Write without a pause, and return the number of commits that finished in time."""
        end = perf_counter() + seconds
        commits = 0
        while True:
            self.write(framework)
            if perf_counter() > end:
                return commits
            commits += 1

    def is_consistent(self) -> bool:
        """Return whether each of this worker's commits was stored exactly once."""
        return Item.objects.get(pk=self._item).stock == _STOCK - self._commits
