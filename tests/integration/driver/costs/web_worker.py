"""A shop's worker process, with its own replica. The arguments are a URL and the replica's path.

It reads function names from stdin, calls each, and prints the requests that it sent, except polls.
"""

import sys
from typing import Any
from uuid import uuid4

import django
import sqlalchemy as sa
from django.conf import settings
from django.contrib import admin, auth
from django.core.management import call_command
from django.db import connection, models, transaction
from django.test import Client
from django.urls import path
from sqlalchemy import orm

from pyrqlite._replica import freshness, replica_reader, replica_reads
from tests.support.meter import measure

# Machine load must not send reads to the leader.
freshness.CLOCK_SECONDS = replica_reader._MAX_SECONDS = replica_reads.WAIT_SECONDS = 60

URL, OPTIONS = sys.argv[1], {"replica": sys.argv[2]}
APPS = ["admin", "auth", "contenttypes", "sessions", "messages"]
settings.configure(
    DATABASES={"default": {"ENGINE": "django_rqlite", "NAME": URL, "OPTIONS": OPTIONS}},
    INSTALLED_APPS=[*(f"django.contrib.{app}" for app in APPS), "tests.integration.driver.costs"],
    MIGRATION_MODULES=dict.fromkeys(APPS),
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
    ],
    ROOT_URLCONF=__name__,
    SECRET_KEY="test",
    ALLOWED_HOSTS=["*"],
)
django.setup()


def model(name: str, **fields: Any) -> Any:
    return type(name, (models.Model,), {"__module__": "tests.integration.driver.costs", **fields})


Item = model("Item", stock=models.PositiveIntegerField())
Cart = model("Cart", note=models.CharField(max_length=50))
Line = model(
    "Line",
    cart=models.ForeignKey(Cart, models.CASCADE),
    item=models.ForeignKey(Item, models.CASCADE),
)
admin.site.register(Cart, inlines=[type("Lines", (admin.TabularInline,), {"model": Line})])
urlpatterns = [path("admin/", admin.site.urls)]
browser = Client()
engine = sa.create_engine(URL.replace("http", "rqlite", 1), connect_args=OPTIONS)


class Base(orm.DeclarativeBase):
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    name: orm.Mapped[str] = orm.mapped_column(unique=True, default=lambda: uuid4().hex)


class Book(Base):
    __tablename__ = "book"
    author_id: orm.Mapped[int] = orm.mapped_column(sa.ForeignKey("author.id"), index=True)


class Author(Base):
    __tablename__ = "author"
    books: orm.Mapped[list[Book]] = orm.relationship()


def create() -> None:
    call_command("migrate", run_syncdb=True, verbosity=0, skip_checks=True)
    with connection.schema_editor() as editor:
        for table in Item, Cart, Line:
            editor.create_model(table)
    Base.metadata.create_all(engine)
    Item.objects.bulk_create(Item(pk=key, stock=100) for key in (1, 2, 3))
    checkout()
    parent_with_children()


def log_in() -> None:
    browser.force_login(auth.get_user_model().objects.create_superuser(uuid4().hex))
    assert connection.connection.replica.wait(60)


def parent_with_children() -> None:
    with orm.Session(engine) as session, session.begin():
        session.add(Author(books=[Book(), Book(), Book()]))


def checkout() -> None:
    with transaction.atomic():
        items = list(Item.objects.all())
        cart = Cart.objects.create()
        for item in items:
            Line.objects.create(cart=cart, item=item)
            item.stock -= 1
            item.save()


def post_cart(page: str, lines: list[Any]) -> None:
    form = {"note": uuid4().hex, "line_set-TOTAL_FORMS": 3, "line_set-INITIAL_FORMS": len(lines)}
    form |= {f"line_set-{n}-item": n + 1 for n in range(3)}
    for n, line in enumerate(lines):
        form |= {f"line_set-{n}-id": line.pk, f"line_set-{n}-item": line.item_id % 3 + 1}
    assert browser.post(f"/admin/costs/cart/{page}/", form).status_code == 302


def admin_add() -> None:
    post_cart("add", [])


def admin_change() -> None:
    post_cart("1/change", list(Line.objects.filter(cart=1)))


for command in sys.stdin:
    cost = measure(globals()[command.strip()])
    print(*(request.target.partition("?")[0] for request in cost.requests), flush=True)
