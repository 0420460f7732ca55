"""The Django application of the endurance run. Its views return the fields of a `clients.Page`.

As a program, it changes the schema as a migration does: `create` creates the tables, and `rebuild`
alters a column.
"""

import os
import random
import sys
from collections import deque
from typing import Any

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import OperationalError, connection, models
from django.db.models import Sum
from django.http import HttpRequest, JsonResponse
from django.urls import path

import pyrqlite
from django_rqlite import retry_on_conflict

ACCOUNTS = 200
BALANCE = int(os.environ["BALANCE"])  # each account's initial balance
LETTERS = 100_000
# The last transfers that this worker has committed.
committed: deque[str] = deque(maxlen=3)

# The driver has its default options. The URL supplies the address, user and certificate.
settings.configure(
    ALLOWED_HOSTS=["*"],
    DATABASES={"default": {"ENGINE": "django_rqlite", "NAME": os.environ["DATABASE_URL"]}},
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    ROOT_URLCONF=__name__,
    SECRET_KEY="endurance",
)
application = get_wsgi_application()


class Model(models.Model):
    class Meta:
        abstract = True
        app_label = "bank"


class Account(Model):
    balance = models.IntegerField()


class Transfer(Model):
    # Not unique, so that a transfer applied twice can be detected.
    token = models.CharField(max_length=40, db_index=True)
    source = models.ForeignKey(Account, models.PROTECT, related_name="+")
    target = models.ForeignKey(Account, models.PROTECT, related_name="+")
    amount = models.PositiveIntegerField()


class Letter(Model):
    text = models.TextField()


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


def create() -> None:
    with connection.schema_editor() as editor:
        for model in Account, Transfer, Letter:
            editor.create_model(model)
    numbers = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < %s)"
    with connection.cursor() as cursor:
        cursor.execute(
            f"{numbers} INSERT INTO bank_account SELECT i, %s FROM n", [ACCOUNTS, BALANCE]
        )
        cursor.execute(
            f"{numbers} INSERT INTO bank_letter SELECT i, %s FROM n",
            [LETTERS, "Dear customer, " * 7],
        )


def rebuild() -> None:
    longer = models.CharField(max_length=80, db_index=True)
    longer.set_attributes_from_name("token")
    longer.model = Transfer
    with connection.schema_editor() as editor:
        editor.alter_field(Transfer, Transfer._meta.get_field("token"), longer)


if __name__ == "__main__":
    {"create": create, "rebuild": rebuild}[sys.argv[1]]()
