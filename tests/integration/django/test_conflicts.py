"""A fourth attempt locks the database, and a racing duplicate's error names the remedies."""

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from django.db import IntegrityError, transaction

import pyrqlite
from django_rqlite import retry_on_conflict
from tests.support.clients import write_unless_locked
from tests.support.django_project.databases import use
from tests.support.django_project.shop.models import Customer

INSERT = "INSERT INTO shop_customer (name, balance) VALUES ('{}', 0)"


@pytest.fixture
def rival(shop: Any, url: str) -> Iterator[pyrqlite.Connection]:
    with closing(pyrqlite.connect(url, autocommit=True, lock_timeout=0)) as connection:
        yield connection


def test_fourth_attempt_locks(rival: pyrqlite.Connection) -> None:
    overtaken = []

    @retry_on_conflict
    def work() -> None:
        overtaken.append(write_unless_locked(rival, INSERT.format(Customer.objects.count())))
        Customer.objects.create(name="last")

    work()
    assert overtaken == [True, True, True, False]


def test_racing_duplicate_names_the_remedies(rival: pyrqlite.Connection, url: str) -> None:
    use("default", url, transaction_mode="DEFERRED")
    remedies = "retry_on_conflict.*transaction_mode"
    with pytest.raises(IntegrityError, match=remedies) as raised, transaction.atomic():
        Customer.objects.create(name="ann")
        rival.execute(INSERT.format("ann"))
    assert isinstance(raised.value, pyrqlite.UniqueConflictError)
