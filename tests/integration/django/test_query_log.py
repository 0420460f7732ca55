"""The query log shows parameters as they are sent."""

from decimal import Decimal
from typing import Any

from django.test.utils import CaptureQueriesContext


def test_decimal_keeps_its_exponent(shop: Any) -> None:
    with CaptureQueriesContext(shop) as queries, shop.cursor() as cursor:
        cursor.execute("SELECT %s", [Decimal("1e30")])
        [sent] = cursor.fetchone()

    assert sent == "1E+30"
    assert queries[-1]["sql"] == "SELECT '1E+30'"
