"""A single ORM call raises no conflict, even when Django wraps it in an `atomic` block."""

import multiprocessing
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.contrib.admin import AdminSite, ModelAdmin
from django.contrib.auth.models import Group, Permission, User
from django.contrib.contenttypes.models import ContentType
from django.contrib.sessions.backends.db import SessionStore
from django.contrib.sessions.models import Session
from django.db import IntegrityError, OperationalError, connection, connections, models, transaction
from django.db.models import F, signals
from django.test import RequestFactory
from django.utils import timezone

from django_rqlite import retry_on_conflict
from tests.integration.django.clients import in_a_thread, names
from tests.support.django_project.shop.models import Customer, Order
from tests.support.meter import measure

pytestmark = pytest.mark.usefixtures("site")


class Place(models.Model):
    name = models.TextField(unique=True)

    class Meta:
        app_label = "calls"


class Inn(Place):
    beds = models.IntegerField(default=0)

    class Meta:
        app_label = "calls"


@pytest.fixture
def site(shop: Any) -> None:
    with shop.schema_editor() as editor:
        for model in (ContentType, Permission, Group, User, Session, Place, Inn):
            editor.create_model(model)
    User.objects.create(pk=1, username="ann")
    Customer.objects.create(name="counter")


@contextmanager
def connect_receiver(signal: Any, sender: Any, receiver: Callable[..., None]) -> Iterator[None]:
    signal.connect(receiver, sender=sender)
    try:
        yield
    finally:
        signal.disconnect(receiver, sender=sender)


def count_up(**_: Any) -> None:
    """A signal handler that increments a row shared by all clients."""
    counter = Customer.objects.get(name="counter")
    counter.balance += 1
    counter.save()


def click(url: str, barrier: Any, rounds: int) -> Counter[str]:
    """Make each ORM call concurrently with the other clients, and tally the results."""
    connections["default"].settings_dict["NAME"] = url
    counts = Counter[str]()
    groups = User.objects.get().groups

    def together(call: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        barrier.wait(60)
        return call(*args, **kwargs)

    try:
        for n in range(1, rounds + 1):
            name = f"name {n}"
            group, created = together(Group.objects.get_or_create, name=name)
            counts["groups"] += created
            together(groups.add, group)
            together(groups.remove, group)
            together(groups.set, [group])
            together(groups.clear)
            together(async_to_sync(groups.aadd), group)
            counts.update(together(Group.objects.filter(name=name).delete)[1])

            customer, created = together(Customer.objects.update_or_create, name=name)
            counts["customers"] += created
            order = Order(pk=n, customer=customer, at=timezone.now())
            together(Order.objects.bulk_create, [order], ignore_conflicts=True)
            customer.balance = F("balance") + 1
            counts["updated"] += together(Customer.objects.bulk_update, [customer], ["balance"])
            counts.update(together(customer.delete)[1])

            together(Inn(id=1000 * n, name=name).save)
            try:
                together(Inn.objects.create, name=f"other {n}")
            except IntegrityError as error:
                counts[type(error).__name__] += 1
            together(Inn.objects.all().delete)

            session = SessionStore("k" * 32)
            session["client"] = id(counts)
            together(session.save)
    except BaseException:
        barrier.abort()
        raise
    finally:
        connections.close_all()
    return counts


def check_clicks(pool: Any, barrier: Any, url: str, rounds: int) -> None:
    clients = barrier.parties
    Session.objects.save("k" * 32, {"client": 0}, timezone.now() + timedelta(days=1))
    running = [pool.submit(click, url, barrier, rounds) for _ in range(clients)]
    errors = [future.exception() for future in running]
    assert not any(errors), errors
    once = ["groups", "auth.Group", "auth.User_groups", "customers", "shop.Customer", "shop.Order"]
    assert sum((future.result() for future in running), Counter[str]()) == {
        **dict.fromkeys(once, rounds),
        "updated": rounds * clients,
        "IntegrityError": rounds * (clients - 1),
    }
    assert names() == ["counter"]


def test_threads_get_the_counts_of_sqlite(url: str) -> None:
    with ThreadPoolExecutor(3) as pool:
        check_clicks(pool, threading.Barrier(3), url, rounds=2)


@pytest.mark.slow
def test_eight_processes_get_the_counts_of_sqlite(url: str) -> None:
    context = multiprocessing.get_context("spawn")
    with context.Manager() as manager, ProcessPoolExecutor(8, context) as pool:
        check_clicks(pool, manager.Barrier(8), url, rounds=4)


def run_concurrently(call: Callable[[], object], clients: int = 4) -> None:
    barrier = threading.Barrier(clients)

    def run(_: int) -> None:
        barrier.wait(60)
        try:
            call()
        finally:
            connections.close_all()

    with ThreadPoolExecutor(clients) as pool:
        list(pool.map(run, range(clients)))


def test_handlers_run_once_for_each_change() -> None:
    created, added = list[str](), list[int]()

    def saved(instance: Any, **_: Any) -> None:
        created.append(instance.name)
        count_up()

    def changed(action: str, pk_set: set[int], **_: Any) -> None:
        if action == "post_add":
            added.extend(pk_set)
            count_up()

    with (
        connect_receiver(signals.post_save, Group, saved),
        connect_receiver(signals.m2m_changed, User.groups.through, changed),
    ):
        run_concurrently(lambda: Group.objects.get_or_create(name="staff"))
        user, group = User.objects.get(), Group.objects.get()
        run_concurrently(lambda: user.groups.add(group))
    assert (created, added) == (["staff"], [group.pk])
    assert Customer.objects.get().balance == 1 + 4


def test_update_or_create_waits_for_a_locked_row(monkeypatch: pytest.MonkeyPatch) -> None:
    with transaction.atomic():
        counter = Customer.objects.select_for_update(nowait=True).get(name="counter")
        monkeypatch.setitem(connection.settings_dict["OPTIONS"], "lock_timeout", 0)
        with pytest.raises(OperationalError, match="database is locked"):
            in_a_thread(lambda: Customer.objects.update_or_create({"balance": 9}, name="counter"))
        counter.balance += 1
        counter.save()
    assert Customer.objects.get().balance == 1


def test_update_or_create_blocks_autocommit_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    def balance() -> int:
        monkeypatch.setitem(connection.settings_dict["OPTIONS"], "lock_timeout", 0)
        with pytest.raises(OperationalError, match="database is locked"):
            in_a_thread(lambda: Customer.objects.update(balance=9))
        return 1

    Customer.objects.update_or_create({"balance": balance}, name="counter")
    assert Customer.objects.get().balance == 1


def test_duplicate_found_at_commit_raises_sqlites_error() -> None:
    def overtake(execute: Any, sql: str, *rest: Any) -> Any:
        result = execute(sql, *rest)
        if sql.startswith('INSERT INTO "calls_inn"'):
            in_a_thread(lambda: Place.objects.create(name="red lion"))
        return result

    with (
        connection.execute_wrapper(overtake),
        pytest.raises(IntegrityError, match=r"^UNIQUE constraint failed: calls_place\.name$"),
    ):
        Inn.objects.create(name="red lion")


def test_error_of_a_handler_undoes_the_call_and_frees_the_lock() -> None:
    def fail(**_: Any) -> None:
        count_up()
        raise ZeroDivisionError

    Group.objects.create(name="staff")
    with connect_receiver(signals.post_delete, Group, fail), pytest.raises(ZeroDivisionError):
        Group.objects.get().delete()
    assert Customer.objects.get().balance == 0
    assert in_a_thread(Group.objects.all().delete) == (1, {"auth.Group": 1})


class TestAdmin:
    def view(self, method: str, body: Callable[[], object]) -> None:
        class Admin(ModelAdmin):
            def _changeform_view(self, *_: Any) -> None:
                body()

        request = RequestFactory().generic(method, "/")
        request._dont_enforce_csrf_checks = True
        Admin.changeform_view.__wrapped__(Admin(Customer, AdminSite()), request)

    def test_concurrent_form_saves_are_serialized(self) -> None:
        run_concurrently(lambda: self.view("POST", count_up))
        assert Customer.objects.get().balance == 4

    def test_showing_a_form_neither_conflicts_nor_locks(self) -> None:
        def show() -> None:
            assert names() == ["counter"]
            in_a_thread(lambda: Customer.objects.create(name="bob"))
            assert names() == ["bob", "counter"]

        self.view("GET", show)


def save_session(n: int) -> None:
    session = SessionStore()
    session.create()
    session["n"] = n
    session.save()


@pytest.mark.parametrize(
    ("call", "entries"),
    [
        pytest.param(lambda n: Inn.objects.create(name=n), 1, id="create with parents"),
        pytest.param(
            lambda n: Group.objects.bulk_create([Group(name=n), Group(name=-n)], batch_size=1),
            1,
            id="bulk_create",
        ),
        pytest.param(save_session, 2, id="session"),
        pytest.param(lambda n: Group.objects.filter(name=n).delete(), 0, id="delete nothing"),
        pytest.param(lambda n: User(pk=1).groups.add(), 0, id="add nothing"),
        pytest.param(retry_on_conflict(lambda n: count_up()), 1, id="retried block"),
    ],
)
def test_call_that_needs_no_lock_takes_none(call: Callable[[int], object], entries: int) -> None:
    # Some calls also reserve keys.
    assert min(measure(partial(call, n)).entries for n in range(1, 6)) == entries
    assert not connection.connection.in_transaction


def test_lock_costs_one_raft_entry() -> None:
    user = User.objects.get()
    groups = Group.objects.bulk_create([Group(name=n) for n in range(4)])
    user.groups.set(groups)
    assert min(measure(partial(user.groups.remove, group)).entries for group in groups) == 2
