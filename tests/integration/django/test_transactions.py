"""Django transactions: `atomic()`, savepoints, conflicts, retries and row locks."""

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from django.db import (
    IntegrityError,
    OperationalError,
    connection,
    connections,
    transaction,
)
from django.db.models import F
from django.db.transaction import TransactionManagementError
from django.http import HttpRequest, HttpResponse
from django.test import RequestFactory, override_settings
from django.utils import timezone

from django_rqlite import SerializationError, UniqueConflictError, retry_on_conflict
from django_rqlite.settings import RUNNING
from pyrqlite import PerformanceWarning
from tests.integration.django.clients import in_a_thread, names
from tests.support.django_project.databases import use
from tests.support.django_project.shop.models import Customer, Order

pytestmark = [pytest.mark.main, pytest.mark.usefixtures("shop")]


@pytest.fixture
def deferred_mode(shop: Any, url: str) -> None:
    use("default", url, transaction_mode="DEFERRED")


class TestAtomic:
    def test_others_see_nothing_before_the_commit(self) -> None:
        with transaction.atomic():
            Customer.objects.create(name="ann")
            assert names() == ["ann"]
            assert in_a_thread(names) == []
        assert in_a_thread(names) == ["ann"]

    @pytest.mark.usefixtures("deferred_mode")
    def test_reads_require_a_consistent_snapshot(self) -> None:
        with pytest.raises(SerializationError), transaction.atomic():
            assert names() == []
            in_a_thread(lambda: Customer.objects.create(name="ann"))
            pytest.fail(f"it has seen {names()}")

    def test_warning_points_at_the_application(self) -> None:
        with pytest.warns(PerformanceWarning) as caught, transaction.atomic():
            list(Customer.objects.select_for_update(skip_locked=True).order_by("name")[1:2])
        assert caught[0].filename == __file__

    def test_rolls_back(self) -> None:
        with pytest.raises(ZeroDivisionError), transaction.atomic():
            Customer.objects.create(name="ann")
            raise ZeroDivisionError
        assert names() == []

    def test_nests_by_savepoints(self) -> None:
        with transaction.atomic():
            Customer.objects.create(name="ann")
            with pytest.raises(IntegrityError), transaction.atomic():
                Customer.objects.create(name="bob")
                Customer.objects.create(name="ann")
            Customer.objects.create(name="cy")
        assert names() == ["ann", "cy"]

    def test_set_autocommit(self) -> None:
        transaction.set_autocommit(False)
        try:
            Customer.objects.create(name="ann")
            create = getattr(
                transaction, "savepoint_create", transaction.savepoint
            )  # since Django 6.1
            savepoint = create()
            Customer.objects.create(name="bob")
            transaction.savepoint_rollback(savepoint)
            assert in_a_thread(names) == []
            transaction.commit()
        finally:
            transaction.set_autocommit(True)
        assert in_a_thread(names) == ["ann"]

    def test_on_commit(self) -> None:
        seen: list[list[str]] = []
        with transaction.atomic():
            Customer.objects.create(name="ann")
            transaction.on_commit(lambda: seen.append(in_a_thread(names)))
            assert not seen
        assert seen == [["ann"]]

    def test_durable_block_cannot_be_nested(self) -> None:
        with pytest.raises(RuntimeError), transaction.atomic(), transaction.atomic(durable=True):
            pass

    def test_ddl_is_rolled_back(self) -> None:
        before = connection.introspection.table_names()
        with pytest.raises(ZeroDivisionError), transaction.atomic():
            with connection.cursor() as cursor:
                cursor.execute("CREATE TABLE made (a)")
            assert "made" in connection.introspection.table_names()
            raise ZeroDivisionError
        assert connection.introspection.table_names() == before

    def test_atomic_is_refused_after_a_manual_begin(self) -> None:
        with connection.cursor() as cursor:
            cursor.execute("BEGIN EXCLUSIVE")
            Customer.objects.create(name="ann")
            with (
                pytest.raises(OperationalError, match="within a transaction"),
                transaction.atomic(),
            ):
                pass
            assert in_a_thread(names) == []
            cursor.execute("COMMIT")
        assert in_a_thread(names) == ["ann"]

    def test_deferred_foreign_key_fails_at_the_commit(self) -> None:
        with pytest.raises(IntegrityError, match="FOREIGN KEY"), transaction.atomic():
            Order.objects.create(customer_id=7, at=timezone.now())
        assert not Order.objects.exists()


class TestConflicts:
    @pytest.fixture(autouse=True)
    def _ann(self, deferred_mode: None) -> None:
        Customer.objects.create(name="ann", balance=100)

    def take(self, amount: int, meanwhile: Callable[[], Any] = lambda: None) -> None:
        ann = Customer.objects.get(name="ann")
        meanwhile()
        ann.balance -= amount
        ann.save()

    def test_lost_update_is_refused(self) -> None:
        with (
            pytest.raises(SerializationError, match="run the transaction again") as raised,
            transaction.atomic(),
        ):
            self.take(10, lambda: in_a_thread(lambda: self.take(20)))
        assert isinstance(raised.value, OperationalError)
        assert Customer.objects.get().balance == 80
        assert not connection.errors_occurred

    def test_retry_applies_both_updates(self) -> None:
        both_have_read = threading.Barrier(2)
        attempts: list[int] = []

        @retry_on_conflict
        def view(request: HttpRequest, amount: int) -> HttpResponse:
            attempts.append(amount)

            def wait() -> None:
                if attempts.count(amount) == 1:
                    both_have_read.wait(20)

            self.take(amount, wait)
            return HttpResponse(b"done")

        def call(amount: int) -> int:
            return view(RequestFactory().post("/"), amount).status_code

        statuses: list[int] = []
        threads = [
            threading.Thread(target=lambda n=amount: statuses.append(in_a_thread(lambda: call(n))))
            for amount in (10, 20)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert statuses == [200, 200]
        assert len(attempts) == 3
        assert Customer.objects.get().balance == 70

    def test_update_without_a_read_does_not_conflict(self) -> None:
        with transaction.atomic():
            Customer.objects.filter(name="ann").update(balance=F("balance") - 10)
            in_a_thread(lambda: self.take(20))
        assert Customer.objects.get().balance == 70

    def test_concurrent_duplicate_is_an_integrity_error(self) -> None:
        with pytest.raises(UniqueConflictError) as raised, transaction.atomic():
            Customer.objects.create(name="bob")
            in_a_thread(lambda: Customer.objects.create(name="bob"))
        assert isinstance(raised.value, IntegrityError)

    def test_duplicate_that_a_later_statement_finds_is_an_integrity_error(self) -> None:
        with pytest.raises(UniqueConflictError), transaction.atomic():
            Customer.objects.create(name="bob")
            in_a_thread(lambda: Customer.objects.create(name="bob"))
            Customer.objects.create(name="cy")

    def test_get_or_create_finds_a_concurrently_created_row(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        ours = Customer.objects.all()
        create = ours.create

        def slowly(**kwargs: Any) -> Any:
            made = create(**kwargs)
            in_a_thread(lambda: Customer.objects.create(name="bob"))
            return made

        monkeypatch.setattr(ours, "create", slowly)
        found, created = ours.get_or_create(name="bob")
        assert (found.name, created) == ("bob", False)
        assert names() == ["ann", "bob"]


class TestRetrying:
    def test_racing_get_or_create_has_one_creator(self) -> None:
        clients = 8
        start = threading.Barrier(clients, timeout=60)

        @retry_on_conflict
        def sign_up(name: str) -> tuple[int, bool]:
            customer, created = Customer.objects.get_or_create(name=name)
            return customer.pk, created

        def race(name: str) -> tuple[int, bool]:
            start.wait()
            try:
                return sign_up(name)
            finally:
                connections.close_all()

        with ThreadPoolExecutor(clients) as pool:
            for name in ("ann", "bob", "cy"):
                results = sorted(pool.map(race, [name] * clients))
                key = Customer.objects.get(name=name).pk
                assert results == [(key, False)] * (clients - 1) + [(key, True)]

    @pytest.mark.parametrize("reaction", ["wrap", "continue", "return"])
    @pytest.mark.parametrize("statement", ["read", "write"])
    def test_caught_conflict(self, statement: str, reaction: str) -> None:
        caught: list[Exception] = []

        @retry_on_conflict
        def view() -> None:
            if not names():
                in_a_thread(lambda: Customer.objects.create(name="ann"))
            try:
                if statement == "read":
                    names()
                Customer.objects.update(name="bob")
            except OperationalError as error:
                caught.append(error)
                if reaction == "wrap":
                    raise LookupError from error
            if reaction == "continue":
                names()

        view()
        assert (len(caught), names()) == (1, ["bob"])

    def test_needs_the_outermost_block(self) -> None:
        with pytest.raises(RuntimeError), transaction.atomic():
            retry_on_conflict(names)()

    def test_leaves_other_errors_alone(self) -> None:
        attempts: list[int] = []

        @retry_on_conflict(using="default")
        def fail() -> None:
            attempts.append(1)
            Customer.objects.create(name="ann")
            raise ZeroDivisionError

        with pytest.raises(ZeroDivisionError):
            fail()
        assert attempts == [1]
        assert names() == []

    def test_exempts_a_view_from_atomic_requests(self) -> None:
        view = retry_on_conflict(lambda request: HttpResponse())
        assert view._non_atomic_requests == {"default"}  # type: ignore[attr-defined]

    def test_refuses_coroutines(self) -> None:
        async def view(request: HttpRequest) -> HttpResponse:
            return HttpResponse()

        with pytest.raises(TypeError, match="sync_to_async"):
            retry_on_conflict(view)


class TestSelectForUpdate:
    @pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
    def test_rows_are_validated_by_the_commit(self, level: str, url: str) -> None:
        use("default", url, isolation_level=level, transaction_mode="DEFERRED")
        Customer.objects.create(name="ann", balance=100)
        with pytest.raises(SerializationError), transaction.atomic():
            ann = Customer.objects.select_for_update().get()
            in_a_thread(lambda: Customer.objects.update(balance=0))
            Customer.objects.create(name=f"not {ann.name}")
        assert names() == ["ann"]

    @pytest.mark.parametrize("options", [{}, {"of": ["self"]}, {"no_key": True}])
    def test_skip_locked(self, options: dict[str, Any]) -> None:
        ann = Customer.objects.create(name="ann")
        first, second = (ann.orders.create(at=timezone.now()) for _ in range(2))
        unpaid = Order.objects.filter(paid=False).select_related("customer")

        def pay() -> Any:
            order = unpaid.select_for_update(skip_locked=True, **options).first()
            if order is not None:
                order.paid = True
                order.save()
            return order

        with transaction.atomic():
            assert pay() == first
            assert in_a_thread(transaction.atomic(pay)) == second
            assert in_a_thread(transaction.atomic(pay)) is None
        assert not unpaid.exists()

    def test_skip_locked_in_an_update(self) -> None:
        ann, bob = (Customer.objects.create(name=name) for name in ("ann", "bob"))
        free = Customer.objects.select_for_update(skip_locked=True).order_by("name")
        reward = transaction.atomic(
            lambda: Customer.objects.filter(pk__in=free[:1]).update(balance=7)
        )

        with transaction.atomic():
            assert free.first() == ann
            assert in_a_thread(reward) == 1
        assert list(Customer.objects.filter(balance=7)) == [bob]

    @pytest.mark.parametrize("mode", [None, "DEFERRED"])
    def test_concurrent_transactions_wait_for_the_lock(self, mode: str | None, url: str) -> None:
        use("default", url, transaction_mode=mode)
        Customer.objects.create(name="ann", balance=100)

        def take() -> None:
            with transaction.atomic():
                ann = Customer.objects.select_for_update().get()
                ann.balance -= 1
                ann.save()

        threads = [threading.Thread(target=in_a_thread, args=[take]) for _ in range(6)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert Customer.objects.get().balance == 94

    @pytest.mark.parametrize("mode", ["immediate", "EXCLUSIVE"])
    def test_transaction_mode(self, mode: str, url: str) -> None:
        """In this mode transactions run one at a time, so no row lock is needed."""
        assert use("default", url, transaction_mode=mode).transaction_mode is None
        Customer.objects.create(name="ann", balance=100)
        assert connection.transaction_mode == mode.upper()

        def take() -> None:
            for _ in range(3):
                with transaction.atomic():
                    ann = Customer.objects.get()
                    ann.balance -= 1
                    ann.save()

        threads = [threading.Thread(target=in_a_thread, args=[take]) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert Customer.objects.get().balance == 88

    def test_needs_a_transaction_with_debug(self) -> None:
        with override_settings(DEBUG=True), pytest.raises(TransactionManagementError):
            Customer.objects.select_for_update().first()

    def test_needs_a_transaction_in_tests(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setitem(connection.settings_dict["TEST"], RUNNING, True)
        with pytest.raises(TransactionManagementError):
            Customer.objects.select_for_update().first()

    def test_reads_without_a_transaction_in_production(self) -> None:
        ann = Customer.objects.create(name="ann", balance=100)
        unlocked = Customer.objects.select_for_update(skip_locked=True, of=["self"])

        for customers in unlocked, Customer.objects.filter(pk__in=unlocked):
            with pytest.warns(UserWarning, match="locks nothing") as warnings:
                assert list(customers) == [ann]
            assert warnings[0].filename == __file__

        # The same queryset still locks in a transaction.
        with transaction.atomic():
            assert list(unlocked.all()) == [ann]
            assert in_a_thread(transaction.atomic(lambda: list(unlocked.all()))) == []
