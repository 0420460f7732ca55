"""Outside `atomic()`, common Django ORM calls need few requests, regardless of the row count."""

from collections.abc import Callable
from typing import Any

import pytest

from tests.support import catalog
from tests.support.django_project.databases import django_at
from tests.support.meter import measure

ROWS = 1000


def get(objects: Any, n: int) -> None:
    assert objects.get(pk=n).name == f"old {n}"


def page(objects: Any, n: int) -> None:
    assert len(objects.order_by("-pk")[n : n + 100]) == 100


def count(objects: Any, n: int) -> None:
    assert objects.filter(pk__gt=n).count() == ROWS - n


def create(objects: Any, n: int) -> None:
    assert objects.create(name=f"new {n}").pk > ROWS


def update(objects: Any, n: int) -> None:
    assert objects.filter(pk=n).update(stock=6) == 1


def bulk_create(objects: Any, n: int) -> None:
    items = objects.bulk_create(objects.model(name=f"new {n} {row}") for row in range(ROWS))
    assert len({item.pk for item in items}) == ROWS


@pytest.mark.parametrize(
    ("call", "requests", "entries"),
    [
        (get, 1, 0),
        (page, 1, 0),
        (count, 1, 0),
        (update, 1, 1),
        # These calls return stored values, so each runs as a transaction.
        (create, 4, 2),
        (bulk_create, 5, 2),
    ],
)
def test_orm_call_stays_within_request_budget(
    url: str, call: Callable[[Any, int], None], requests: int, entries: int
) -> None:
    catalog.create(url, "article", ROWS)
    with django_at(url):
        call(catalog.Article.objects, 1)  # loads the schema
        cost = measure(lambda: call(catalog.Article.objects, 2))
    assert len(cost.requests) <= requests
    assert cost.entries <= entries
