"""A lookup by a composite primary key locks only its own row."""

from contextlib import closing
from typing import Any

import pytest
from django.apps.registry import Apps
from django.db import models, transaction

import pyrqlite
from tests.integration.django.migrating import model
from tests.support.django_project.databases import make_tables, use


@pytest.fixture
def seat(shop: Any) -> Any:
    fields = {name: models.IntegerField(default=1) for name in ("hall", "number", "price")}
    made = model(Apps(), "Seat", pk=models.CompositePrimaryKey("hall", "number"), **fields)
    make_tables(shop, made)
    made.objects.bulk_create([made(number=1), made(number=2)])
    return made


def test_lock_does_not_block_another_row(seat: Any, url: str) -> None:
    use("default", url, transaction_mode="DEFERRED")
    with closing(pyrqlite.connect(url, lock_timeout=0)) as other, transaction.atomic():
        seat.objects.select_for_update().get(pk=(1, 1))
        lock = "SELECT number FROM shop_seat WHERE price = 1 AND +number = ? FOR UPDATE"
        assert other.execute(lock, [2]).fetchall() == [(2,)]
        with pytest.raises(pyrqlite.OperationalError, match="database is locked"):
            other.execute(lock, [1])
        other.rollback()
