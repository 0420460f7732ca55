"""An exception from a signal handler leaves no transaction or callback after `atomic()`."""

from functools import partial
from itertools import count

import pytest
from django.db import connection, transaction

from tests.support.interrupts import interrupts


@pytest.mark.usefixtures("shop")
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.own_process
def test_autocommit_is_restored() -> None:
    def block() -> None:
        with transaction.atomic():
            assert connection.in_atomic_block

    block()
    for _ in interrupts(block, 1):
        assert not connection.in_atomic_block
        assert connection.get_autocommit()
        assert connection.connection.autocommit
        assert not connection.connection.in_transaction


@pytest.mark.usefixtures("shop")
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.own_process
def test_callbacks_run_only_for_a_stored_block() -> None:
    numbers = count()
    receipts: list[int] = []

    def pay() -> None:
        number = next(numbers)
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("INSERT INTO payment VALUES (%s)", [number])
            transaction.on_commit(partial(receipts.append, number))

    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE payment (number INTEGER PRIMARY KEY)")
    pay()

    for _ in interrupts(pay, 23):
        pay()
        with connection.cursor() as cursor:
            stored = {number for (number,) in cursor.execute("SELECT number FROM payment")}
        assert set(receipts) <= stored
