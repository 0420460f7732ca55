"""An exception from a signal handler leaves no transaction open after `atomic()`."""

from __future__ import annotations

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
