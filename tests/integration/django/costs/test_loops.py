"""The cost of a Django loop in one transaction is linear in the number of rows."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from django.apps import apps
from django.core.management import call_command
from django.db import IntegrityError, transaction
from django.db.models import F

from pyrqlite._transaction.lock_policy import MAX_TICKETS
from tests.support import catalog
from tests.support.django_project.databases import django_at
from tests.support.meter import assert_linear, keys_off_is_slow

pytestmark = pytest.mark.parametrize(
    ("model", "size", "rows"),
    [
        pytest.param(catalog.Article, 24, catalog.ROWS, id="integers"),
        pytest.param(catalog.Document, 24, catalog.ROWS, id="uuids"),
        pytest.param(catalog.Document, 1600, 100_000, id="large", marks=pytest.mark.slow),
    ],
)


def old_or_new(n: int) -> str:
    return f"old {n}" if n % 2 else f"new {n}"


def create(objects: Any, n: int) -> None:
    objects.create(name=f"new {n}", data={"n": n})


def save(objects: Any, n: int) -> None:
    item = objects.get(pk=n)
    item.stock += 1
    item.save()


def get_or_create(objects: Any, n: int) -> None:
    assert not objects.get_or_create(name=f"old {n}")[1]
    assert objects.get_or_create(name=f"new {n}")[1]


def update_or_create(objects: Any, n: int) -> None:
    objects.update_or_create(name=old_or_new(n), defaults={"stock": 6})


def increment(objects: Any, n: int) -> None:
    assert objects.filter(pk=n).update(stock=F("stock") + 1) == 1


def delete(objects: Any, n: int) -> None:
    objects.get(pk=n).delete()


def upsert(objects: Any, n: int) -> None:
    item = objects.model(name=old_or_new(n))
    objects.bulk_create(
        [item], update_conflicts=True, unique_fields=["name"], update_fields=["stock"]
    )


def skip_duplicate(objects: Any, n: int) -> None:
    with pytest.raises(IntegrityError), transaction.atomic():
        objects.create(name=f"old {n}")
    create(objects, n)


@pytest.mark.parametrize(
    "step",
    [create, save, get_or_create, update_or_create, increment, delete, upsert, skip_duplicate],
)
@keys_off_is_slow
@pytest.mark.slow
def test_loop_cost_is_linear(
    url: str, model: Any, step: Callable[[Any, int], None], size: int, rows: int
) -> None:
    table, done = model._meta.db_table, []
    catalog.create(url, table, rows)

    def loop(numbers: range) -> None:
        with transaction.atomic():
            for n in numbers:
                step(model.objects, n)
                done.append(n)

    mode = "DEFERRED" if step is update_or_create else None
    with django_at(url, transaction_mode=mode):
        inserts = step not in (save, increment, delete)
        # update_or_create locks existing rows, and the conditions that found no row. Each kind gets
        # up to MAX_TICKETS tickets, and then the transaction takes the database lock.
        entries = 2 * MAX_TICKETS + 2 if step is update_or_create else 2
        assert_linear(
            loop, size, reserves_keys=inserts and model is catalog.Article, entries=entries
        )
    assert catalog.count_changes(url, table, rows) == len(done)


@keys_off_is_slow
def test_loaddata(url: str, model: Any, size: int, rows: int, tmp_path: Path) -> None:
    table, done = model._meta.db_table, list[int]()
    catalog.create(url, table, rows)

    def load(numbers: range) -> None:
        fields = {"created": "2021-01-01T00:00:00Z", "maker": 1}
        items = [
            {
                "model": model._meta.label,
                "pk": n + n % 2 * rows,
                "fields": {"name": f"new {n}", **fields},
            }
            for n in numbers
        ]
        (tmp_path / "items.json").write_text(json.dumps(items))
        call_command("loaddata", tmp_path / "items.json", verbosity=0)
        done.extend(numbers)

    # The models do not belong to an installed app.
    with django_at(url), mock.patch.object(apps, "get_model", return_value=model):
        # Django takes the lock, and ends with a foreign key check, which only the server can do.
        assert_linear(load, size, reserves_keys=False, entries=4)
    assert catalog.count_changes(url, table, rows) == len(done)
