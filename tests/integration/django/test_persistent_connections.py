"""With CONN_MAX_AGE, an interruption in one request does not affect the next request."""

from contextlib import nullcontext
from typing import Any

import pytest
from django.db import transaction

from tests.support.interrupts import time_limit


@pytest.mark.parametrize("is_atomic", [False, True])
def test_time_limit(shop: Any, is_atomic: bool) -> None:
    shop.cursor().execute("CREATE TABLE t (n)")
    shop.cursor().execute("INSERT INTO t VALUES (0)")
    shop.close_at, driver = None, shop.connection
    with time_limit(driver), transaction.atomic() if is_atomic else nullcontext():
        shop.cursor().execute("UPDATE t SET n = 1")
    shop.close_if_unusable_or_obsolete()
    assert shop.cursor().execute("SELECT n FROM t").fetchall() == [(1,)]
    assert shop.connection is driver
