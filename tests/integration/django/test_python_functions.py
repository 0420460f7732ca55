"""A `connection_created` receiver can define functions, as with SQLite."""

from contextlib import nullcontext
from typing import Any

import pytest
from django.db import transaction
from django.db.backends.signals import connection_created
from django.db.models import CharField, Func, Value
from django.utils import timezone

from tests.support.django_project.shop.models import Customer


class Casefold(Func):
    function = "casefold"
    output_field = CharField()


def define(connection: Any, **_: Any) -> None:
    connection.connection.create_function("casefold", 1, str.casefold, deterministic=True)


@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
def test_the_orm_calls_a_python_function(shop: Any, block: Any) -> None:
    shop.close()
    connection_created.connect(define)
    try:
        shop.ensure_connection()
    finally:
        connection_created.disconnect(define)
    now = timezone.now()
    with block():
        Customer.objects.create(name="Strauß", since=now)
        Customer.objects.create(name=Casefold(Value("ÅSE")))
        found = Customer.objects.alias(folded=Casefold("name")).filter(folded="strauss")
        assert found.get().since == now
        assert [customer.name for customer in found.iterator()] == ["Strauß"]
        assert found.update(name=Casefold("name")) == 1
    assert [customer.name for customer in Customer.objects.order_by("pk")] == ["strauss", "åse"]
