"""An atomic block locks the database, unless it can be retried or only displays a page."""

import json
import logging
import os
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.core.cache import cache
from django.core.management import call_command
from django.core.signals import request_finished
from django.db import DatabaseError, OperationalError, connection, connections, transaction
from django.db.models import F
from django.db.utils import ConnectionHandler
from django.http import HttpResponse
from django.test import AsyncClient, Client, override_settings
from django.urls import path

import pyrqlite
from django_rqlite import SerializationError, retry_on_conflict
from django_rqlite.base import Cursor, DatabaseWrapper
from pyrqlite import events
from rqlite_embedded import EmbeddedServer, Options
from tests.integration.django.clients import in_a_thread, names
from tests.support.clients import as_process
from tests.support.django_project.databases import make_tables, use
from tests.support.django_project.shop.models import Customer
from tests.support.log_handlers import Writer
from tests.support.waiting import Clock

customers = Customer.objects


@pytest.fixture(autouse=True)
def _ann(shop: Any, url: str) -> None:
    use("default", url, lock_timeout=0)
    customers.create(name="ann", balance=100)


def balance() -> int:
    return int(customers.get(name="ann").balance)


def deposit(alias: str = "default") -> None:
    customers.using(alias).filter(name="ann").update(balance=F("balance") + 1)


def is_locked(alias: str = "default") -> bool:
    """Return whether another client's write would have to wait."""
    url = connections[alias].settings_dict["NAME"]
    with closing(pyrqlite.connect(url, autocommit=True, lock_timeout=0)) as other:
        try:
            other.execute("DELETE FROM shop_order")
        except pyrqlite.OperationalError as error:
            if str(error) != "database is locked":
                raise
            return True
    return False


@pytest.mark.parametrize(
    ("first", "locks"),
    [
        (lambda: None, False),
        (balance, True),
        (deposit, True),
        (lambda: customers.create(name="bob"), True),
        (lambda: customers.bulk_create([Customer(name="bob"), Customer(name="cy")]), True),
        (lambda: customers.select_for_update().get(), True),
        (lambda: (customers.select_for_update(nowait=True).get(), balance()), False),
        (transaction.atomic(lambda: customers.select_for_update(skip_locked=True).first()), False),
    ],
    ids=["empty", "read", "update", "create", "bulk", "row lock", "nowait", "nested skip_locked"],
)
def test_first_query_decides(first: Callable[[], object], locks: bool) -> None:
    with transaction.atomic():
        first()
        assert is_locked() == locks
    assert not is_locked()


def test_retried_block_does_not_lock() -> None:
    assert retry_on_conflict(lambda: (balance(), is_locked()))() == (100, False)


def test_deferred_applies_to_the_blocks_of_django(url: str) -> None:
    use("default", url, transaction_mode="DEFERRED")
    customers.update_or_create({"balance": is_locked}, name="ann")
    assert balance() == 0


def test_block_does_not_overtake_the_holder_of_a_row() -> None:
    @transaction.atomic
    def rival() -> None:
        names()
        customers.select_for_update().get(name="ann")

    with transaction.atomic():
        customers.select_for_update(nowait=True).get(name="ann")
        with pytest.raises(OperationalError, match="database is locked"):
            in_a_thread(rival)


def test_second_alias_reads_but_cannot_write(url: str) -> None:
    use("other", url, lock_timeout=0)
    try:
        with transaction.atomic():
            deposit()
            with transaction.atomic("other"):
                assert customers.using("other").get().balance == 100
            with pytest.raises(OperationalError, match="database is locked"):
                deposit("other")
            transaction.on_commit(lambda: deposit("other"))
    finally:
        use("other", ":memory:")
    assert balance() == 102


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("query", "options", "locks"),
    [
        ("", {"freshness": "5s", "level": "none"}, False),
        ("/?level=none", {}, False),
        ("", {}, True),
    ],
)
def test_stale_alias_reads_without_a_lock_beside_default(
    url: str, query: str, options: dict[str, str], locks: bool
) -> None:
    use("other", url + query, lock_timeout=0, **as_process(1), **options)
    try:
        with transaction.atomic("other"), transaction.atomic():
            customers.using("other").get()
            assert is_locked() == locks
            if not locks:
                deposit()
                assert customers.using("other").get().balance == 100
        with transaction.atomic("other"), transaction.atomic():
            deposit("other")
            assert is_locked()
        with transaction.atomic("other"):
            customers.using("other").get()
            assert is_locked()
    finally:
        use("other", ":memory:")


@pytest.mark.every_case
@pytest.mark.parametrize("query", ["", "/?freshness=5s"])
def test_stale_alias_reads_without_a_lock_in_immediate_mode(url: str, query: str) -> None:
    use("other", url + query, level="none", transaction_mode="IMMEDIATE")
    try:
        with transaction.atomic(), transaction.atomic("other"):
            assert (customers.using("other").count(), is_locked()) == (1, False)
    finally:
        use("other", ":memory:")


def test_stale_alias_of_another_cluster_obeys_immediate_mode() -> None:
    with EmbeddedServer() as second:
        make_tables(use("other", second.url, level="none", transaction_mode="IMMEDIATE"))
        try:
            with transaction.atomic(), transaction.atomic("other"):
                customers.using("other").count()
                assert is_locked("other")
        finally:
            use("other", ":memory:")


def test_monitoring_package_may_replace_create_cursor(monkeypatch: pytest.MonkeyPatch) -> None:
    def create_cursor(wrapper: DatabaseWrapper, name: str | None = None) -> Any:
        return wrapper.connection.cursor(factory=Cursor)

    monkeypatch.setattr(DatabaseWrapper, "create_cursor", create_cursor)
    with transaction.atomic():
        assert [customer.name for customer in customers.iterator()] == ["ann"]
        assert is_locked()


def test_user_who_may_only_read(tmp_path: Path) -> None:
    permissions = {"owner": ["all"], "reader": ["query"]}
    users = [
        {"username": name, "password": "p", "perms": permissions[name]} for name in permissions
    ]
    (tmp_path / "users").write_text(json.dumps(users))
    with EmbeddedServer(None, Options(auth=str(tmp_path / "users"))) as server:
        make_tables(use("default", server.url.replace("//", "//owner:p@")))
        customers.create(name="ann", balance=7)
        use("default", server.url.replace("//", "//reader:p@"))
        with transaction.atomic():
            assert (balance(), names()) == (7, ["ann"])
        assert not connection.connection._session.database.locks.has_pending_deletes
        with pytest.raises(DatabaseError, match="401"), transaction.atomic():
            deposit()
        connection.close()


def test_query_only_connection_does_not_lock(url: str) -> None:
    use("default", url, init_command="PRAGMA query_only = ON")
    with transaction.atomic():
        assert (balance(), is_locked()) == (100, False)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("options", "is_kept"),
    [
        ({}, False),
        ({"transaction_mode": "IMMEDIATE"}, True),
        ({"isolation_level": "READ COMMITTED"}, True),
    ],
)
@pytest.mark.usefixtures("fake_clock")
def test_idle_block(
    url: str, monkeypatch: pytest.MonkeyPatch, options: dict[str, str], is_kept: bool
) -> None:
    clock = Clock(monkeypatch)
    use("default", url, **options)
    with transaction.atomic():
        deposit()
        customers.create(name="bob")
        clock.now += 11
        assert is_locked() == is_kept
    assert (balance(), names()) == (101, ["ann", "bob"])


@pytest.mark.usefixtures("fake_clock")
def test_non_atomic_migration_keeps_an_idle_lock(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Clock(monkeypatch)
    with connection.schema_editor(atomic=False), transaction.atomic():
        deposit()
        clock.now += 11
        assert is_locked()


def test_timeout_names_the_holder() -> None:
    with transaction.atomic():
        balance()
        with pytest.raises(OperationalError, match=f"held by process {os.getpid()} on "):
            in_a_thread(deposit)


@pytest.mark.parametrize("fails", [False, True])
def test_log_handler_saves_models_after_the_block(
    monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    in_transaction: list[bool] = []

    def save(line: str) -> None:
        customers.create(name=f"log {len(in_transaction)}")
        in_transaction.append(connection.connection.in_transaction)

    monkeypatch.setattr(logging.getLogger("pyrqlite"), "handlers", [Writer(save)])
    listener = events.log_slow_calls(0)
    with suppress(ZeroDivisionError), transaction.atomic():
        deposit()
        if fails:
            raise ZeroDivisionError
    events.listeners.remove(listener)
    deposit()
    connection.close()
    assert balance() == (101 if fails else 102)
    assert set(in_transaction) == {False}
    assert customers.count() == 1 + len(in_transaction)


def test_engine_alias(url: str) -> None:
    handler = ConnectionHandler({"default": {"ENGINE": "django_rqlite.sqlite3", "NAME": url}})
    with closing(handler["default"]) as aliased:
        assert aliased.cursor().execute("SELECT name FROM shop_customer").fetchall() == [("ann",)]


def visitor_middleware(get_response: Any) -> Any:
    def middleware(request: Any) -> Any:
        customers.update_or_create(name="visitor")
        with transaction.atomic():
            assert (balance(), is_locked()) == (100, True)
        return get_response(request)

    return middleware


class TestAtomicRequests:
    @pytest.fixture(autouse=True, params=["wsgi", "asgi"])
    def _site(self, request: pytest.FixtureRequest) -> Iterator[None]:
        self.is_asgi = request.param == "asgi"
        connection.settings_dict["ATOMIC_REQUESTS"] = True
        yield
        connection.settings_dict["ATOMIC_REQUESTS"] = False

    def call(self, method: str, *steps: Callable[[], object], exempt: bool = False) -> list[object]:
        """Run the steps in a view, and return their results."""
        results: list[object] = []

        def view(request: Any) -> HttpResponse:
            results.extend(step() for step in steps)
            return HttpResponse()

        class Urls:
            own_block = transaction.non_atomic_requests(transaction.atomic(view))
            urlpatterns = (path("café/", own_block if exempt else view),)

        with override_settings(ROOT_URLCONF=Urls):
            if self.is_asgi:
                async_to_sync(AsyncClient().request)(method=method, path="/café/", headers=[])
            else:
                Client().generic(method, "/café/")
        return results

    def test_stale_alias_does_not_block_a_commit_hook(self, url: str) -> None:
        def hook() -> None:
            customers.using("other").get()
            deposit()

        other = use("other", url, level="none", lock_timeout=0)
        other.settings_dict["ATOMIC_REQUESTS"] = True
        try:
            self.call("POST", lambda: transaction.on_commit(hook))
            if self.is_asgi:  # the test client sends this signal in another thread
                request_finished.send(sender=None)
            with transaction.atomic("other"):  # outside a request, it locks again
                assert customers.using("other").get().balance == 101
                assert is_locked()
        finally:
            other.settings_dict["ATOMIC_REQUESTS"] = False
            use("other", ":memory:")

    def test_post_locks_at_its_first_read(self) -> None:
        assert self.call("POST", balance, is_locked) == [100, True]

    @pytest.mark.parametrize("method", ["GET", "HEAD"])
    def test_page_neither_locks_nor_conflicts(self, method: str) -> None:
        assert self.call(method, balance, lambda: in_a_thread(deposit), balance) == [100, None, 101]

    def test_cache_write_does_not_conflict_with_another_key(self) -> None:
        def rival(execute: Any, sql: str, *args: Any) -> Any:
            result = execute(sql, *args)
            if sql.startswith("SELECT COUNT"):
                in_a_thread(lambda: cache.set("other", 2))
            return result

        backend = {"BACKEND": "django.core.cache.backends.db.DatabaseCache", "LOCATION": "pages"}
        with override_settings(CACHES={"default": backend}):
            call_command("createcachetable")
            with connection.execute_wrapper(rival):
                assert self.call("GET", lambda: cache.get_or_set("page", 1)) == [1]
            assert self.call("GET", lambda: cache.get("page"), is_locked) == [1, False]

    def test_page_does_not_wait(self) -> None:
        with transaction.atomic():
            deposit()
            assert in_a_thread(lambda: self.call("GET", balance)) == [100]

    @pytest.mark.parametrize(
        "step",
        [deposit, transaction.atomic(balance), lambda: customers.select_for_update().get()],
        ids=["write", "inner block", "row lock"],
    )
    def test_get_locks_late_and_validates_its_reads(self, step: Callable[[], object]) -> None:
        assert self.call("GET", balance, step, is_locked)[-1]
        before = balance()
        with pytest.raises(SerializationError):
            self.call("GET", balance, lambda: in_a_thread(deposit), step)
        assert balance() == before + 1

    def test_get_commits_a_write_made_through_the_driver(self) -> None:
        sql = "UPDATE shop_customer SET balance = balance + 1"
        self.call("GET", lambda: connection.connection.execute(sql), balance)
        self.call("GET", balance, lambda: connection.connection.execute(sql))
        assert balance() == 102

    def test_failed_get_undoes_a_block_of_the_driver(self) -> None:
        def write() -> None:
            with connection.connection.transaction():
                connection.connection.execute("UPDATE shop_customer SET balance = 0")

        with pytest.raises(ZeroDivisionError):
            self.call("GET", balance, write, lambda: 1 / 0)
        assert balance() == 100

    def test_blocks_of_middleware_are_not_taken_for_the_view(self) -> None:
        with override_settings(MIDDLEWARE=[f"{__name__}.visitor_middleware"]):
            assert self.call("GET", balance, is_locked) == [100, False]

    def test_own_block_of_an_exempt_view_locks(self) -> None:
        assert self.call("GET", balance, is_locked, exempt=True) == [100, True]

    def test_block_after_the_request_locks(self) -> None:
        self.is_asgi = False  # unlike a server, AsyncClient ends the request in another thread
        self.call("GET")
        with transaction.atomic("default"):
            assert (balance(), is_locked()) == (100, True)
