"""Act as another client of the `shop` database, and read what was stored."""

import threading
from collections.abc import Callable
from typing import Any

from django.db import connections

from tests.support.django_project.shop.models import Customer


def in_a_thread(function: Callable[[], Any]) -> Any:
    """Run a function in another thread, so that it uses separate connections."""
    outcome: list[Any] = []

    def run() -> None:
        try:
            outcome.append(function())
        except BaseException as error:
            outcome.append(error)
        finally:
            connections.close_all()

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    if isinstance(outcome[0], BaseException):
        raise outcome[0]
    return outcome[0]


def names() -> list[str]:
    return sorted(Customer.objects.values_list("name", flat=True))
