"""Views that return the fields of a `clients.Page` as JSON."""

import random
from collections import deque
from typing import Any

from django.db import OperationalError
from django.db.models import Sum
from django.http import HttpRequest, JsonResponse
from django.urls import path

import pyrqlite
from django_rqlite import retry_on_conflict
from tests.cluster.failover.endurance.bank import ACCOUNTS, BALANCE, LETTERS
from tests.cluster.failover.endurance.bank.models import Account, Letter, Transfer

# The last transfers that this worker has committed.
committed: deque[str] = deque(maxlen=3)


class WrongResultError(Exception):
    """A query result violates an invariant."""


@retry_on_conflict
def move_money(token: str) -> None:
    source, target = (Account.objects.get(id=n + 1) for n in random.sample(range(ACCOUNTS), 2))
    amount = random.randint(1, 20)
    source.balance -= amount
    target.balance += amount
    source.save()
    target.save()
    Transfer.objects.create(token=token, source=source, target=target, amount=amount)


def check_own_writes() -> None:
    if Transfer.objects.filter(token__in=committed).count() != len(committed):
        raise WrongResultError("a worker does not see its own transfer")


def transfer(token: str) -> None:
    move_money(token)
    committed.append(token)
    check_own_writes()


def read(token: str) -> None:
    check_own_writes()
    total = Account.objects.aggregate(total=Sum("balance"))["total"]
    if total != ACCOUNTS * BALANCE:
        raise WrongResultError(f"the sum of all accounts is {total}")


def stream(token: str) -> None:
    total = sum(key for key, _ in Letter.objects.values_list("id", "text").iterator())
    if total != LETTERS * (LETTERS + 1) // 2:
        raise WrongResultError("a stream has lost or repeated rows")


def page(request: HttpRequest, name: str, token: str) -> JsonResponse:
    fields: dict[str, Any] = {}
    try:
        {"transfer": transfer, "read": read, "stream": stream}[name](token)
    except Exception as error:
        cause = error.__cause__ or error
        fields["error"] = f"{type(cause).__name__}: {error}"
        fields["is_wrong"] = not isinstance(error, OperationalError)
        fields["is_unknown"] = isinstance(cause, pyrqlite.OutcomeUnknownError)
    return JsonResponse({**fields, "is_committed": token in committed})


urlpatterns = [path("<name>/<token>", page)]
