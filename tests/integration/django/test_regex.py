"""On a server without `regexp()`, regex lookups run on the client."""

from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

import pytest
from django.db import NotSupportedError, connection, models, transaction
from django.db.models.functions import Upper

from tests.support.django_project.shop.models import Customer
from tests.support.servers import RunningServer


@pytest.fixture
def url(server: RunningServer) -> str:
    """A server without extensions."""
    return server.url


@pytest.fixture(autouse=True)
def customers(shop: object) -> None:
    for balance, name in enumerate(["ann", "Anna", "bob"], 9):
        Customer.objects.create(name=name, balance=balance)


def names(**lookup: str) -> list[str]:
    return sorted(Customer.objects.filter(**lookup).values_list("name", flat=True))


def test_lookups() -> None:
    assert names(name__regex=r"^a(.)\1") == ["ann"]
    assert names(name__iregex="^a") == ["Anna", "ann"]
    assert names(balance__regex=r"^\d\d") == ["Anna", "bob"]


def test_lookup_after_the_connection_was_closed() -> None:
    for _ in range(2):
        connection.close()
        assert names(name__regex="b$") == ["bob"]


def test_writes() -> None:
    with transaction.atomic():
        assert Customer.objects.filter(name__regex="^b").update(name="abe") == 1
        Customer.objects.filter(name__regex="^a").delete()
    assert names() == ["Anna"]


def first_match() -> Upper:
    return Upper(models.Subquery(Customer.objects.filter(name__iregex="^B").values("name")))


def create() -> None:
    Customer.objects.create(name=first_match())


def bulk_create() -> None:
    Customer.objects.bulk_create([Customer(name=first_match())])


def update() -> None:
    Customer.objects.filter(name="ann").update(name=first_match())


def compile_for_an_open_cursor() -> None:
    with connection.cursor() as cursor:
        query = Customer.objects.filter(name__regex="^b").values("name").query
        [(name,)] = cursor.execute(*query.sql_with_params())
    Customer.objects.create(name=name.upper())


@pytest.mark.every_case
@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
@pytest.mark.parametrize("write", [create, bulk_create, update, compile_for_an_open_cursor])
def test_first_lookup(write: Callable[[], None], block: Any) -> None:
    connection.close()

    with block():
        write()

    assert "BOB" in names()


def test_applications_function_is_kept() -> None:
    connection.connection.create_function("REGEXP", 2, lambda pattern, text: text == "bob")
    assert names(name__regex="^a") == ["bob"]
    connection.close()


def test_index_is_refused() -> None:
    index = models.Index(fields=["name"], condition=models.Q(name__regex="^a"), name="by_name")
    with (
        pytest.raises(NotSupportedError, match="-extensions-path"),
        connection.schema_editor() as editor,
    ):
        editor.add_index(Customer, index)
