"""Act as another client of the `shop` database, and read what was stored."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from django.db import connections

from tests.support.django_project.shop.models import Customer


def in_a_thread(function: Callable[[], Any]) -> Any:
    """Run a function in another thread, so that it uses separate connections."""
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(function)
        pool.submit(connections.close_all).result()
    return result.result()


def names() -> list[str]:
    return sorted(Customer.objects.values_list("name", flat=True))
