"""The measured requests, and the shop's URLs. Import this module after `django.setup()`."""

from random import sample
from time import perf_counter
from typing import Any
from urllib.parse import urlencode
from uuid import uuid4

import sqlalchemy as sa
from django.contrib import admin
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import close_old_connections, transaction
from django.http import HttpResponseRedirect
from django.test import Client
from django.urls import path
from sqlalchemy import orm

from benchmarks.latency.models import Cart, Item, Line
from benchmarks.latency.process import create_engine, wait_for_replica
from benchmarks.postgres import workloads
from benchmarks.postgres.clients import connect


class _Base(orm.DeclarativeBase):
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)


class _Book(_Base):
    __tablename__ = "book"
    title: orm.Mapped[str]
    author_id: orm.Mapped[int] = orm.mapped_column(sa.ForeignKey("author.id"), index=True)


class _Author(_Base):
    __tablename__ = "author"
    name: orm.Mapped[str] = orm.mapped_column(unique=True)
    books: orm.Mapped[list[_Book]] = orm.relationship()


class _LineInline(admin.TabularInline):
    model = Line


def _choose_items(user: int) -> list[int]:
    return sample(range(100 * user, 100 * user + 100), 3)


def _checkout(request: Any) -> HttpResponseRedirect:
    user = request.user.pk
    with transaction.atomic():
        items = list(Item.objects.filter(pk__in=_choose_items(user)))
        cart = Cart.objects.create(user_id=user)
        for item in items:
            Line.objects.create(cart=cart, item=item, quantity=1)
            item.stock -= 1
            item.save(update_fields=["stock"])
    return HttpResponseRedirect("/")


admin.site.register(Cart, inlines=[_LineInline])
urlpatterns = [path("admin/", admin.site.urls), path("checkout/", _checkout)]


class Application:
    """One worker's connections. `user` is 1 or 2, and selects the rows that the worker writes."""

    def __init__(self, url: str, options: dict[str, Any], user: int) -> None:
        self._url = f"{url}/?{urlencode(options)}" if options else url
        self._user = user
        self._browser = Client()
        self._client = connect(self._url, autocommit=False)
        self._engine = create_engine(url, options)

    def create(self) -> None:
        """Create and populate the tables."""
        call_command("migrate", run_syncdb=True, verbosity=0)
        _Base.metadata.create_all(self._engine)
        workloads.load(connect(self._url, autocommit=True), "INTEGER")
        Item.objects.bulk_create(Item(price=1, stock=10**6) for _ in range(300))
        for name in ("first", "second"):
            User.objects.create_superuser(name)

    def prepare(self) -> None:
        """Log in, create the cart that `admin_change` edits, and wait for the replica."""
        self._browser.force_login(User.objects.get(pk=self._user))
        self.checkout()
        self._lines = list(Line.objects.filter(cart=Cart.objects.latest("pk")))
        wait_for_replica()

    def measure(self, request: str) -> float:
        """Call the method named `request`, and return the elapsed seconds."""
        start = perf_counter()
        getattr(self, request)()
        return perf_counter() - start

    def is_consistent(self) -> bool:
        """Return whether the totals of TPC-B and order entry agree."""
        return workloads.is_consistent(connect(self._url, autocommit=True), 0)

    def tpcb(self) -> None:
        """Commit a TPC-B transaction."""
        self._client.commit(workloads.tpcb, self._user)

    def order_entry(self) -> None:
        """Commit an order of ten lines."""
        self._client.commit(workloads.order_entry, self._user)

    def children(self) -> None:
        """Add an author with three books in a SQLAlchemy session."""
        with orm.Session(self._engine) as session:
            session.add(_Author(name=uuid4().hex, books=[_Book(title=title) for title in "abc"]))
            session.commit()

    def checkout(self) -> None:
        """Buy three items."""
        self._post("/checkout/", {})

    def admin_add(self) -> None:
        """Add a cart with three lines in the admin."""
        self._post("/admin/latency/cart/add/", self._cart_form([]))

    def admin_change(self) -> None:
        """Change a cart and its three lines in the admin."""
        cart = self._lines[0].cart_id
        self._post(f"/admin/latency/cart/{cart}/change/", self._cart_form(self._lines))

    def _cart_form(self, lines: list[Line]) -> dict[str, object]:
        form = {"user": self._user, "note": uuid4().hex}
        form |= {"line_set-TOTAL_FORMS": 3, "line_set-INITIAL_FORMS": len(lines)}
        for index, item in enumerate(_choose_items(self._user)):
            form |= {f"line_set-{index}-item": item, f"line_set-{index}-quantity": 2}
        for index, line in enumerate(lines):
            form |= {f"line_set-{index}-id": line.pk, f"line_set-{index}-cart": line.cart_id}
        return form

    def _post(self, url: str, form: dict[str, object]) -> None:
        response = self._browser.post(url, form)
        close_old_connections()  # as a server does after a request; the test client does not
        assert response.get("Location") in ("/", "/admin/latency/cart/"), response
