"""Change the schema as a migration does: `create` creates the tables, `rebuild` alters a column."""

import sys

import django
from django.apps import apps
from django.db import connection, models

from tests.cluster.failover.endurance.bank import ACCOUNTS, BALANCE, LETTERS


def create() -> None:
    with connection.schema_editor() as editor:
        for model in apps.get_models():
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
    model = apps.get_model("bank.Transfer")
    longer = models.CharField(max_length=80, db_index=True)
    longer.set_attributes_from_name("token")
    longer.model = model
    with connection.schema_editor() as editor:
        editor.alter_field(model, model._meta.get_field("token"), longer)


if __name__ == "__main__":
    django.setup()
    {"create": create, "rebuild": rebuild}[sys.argv[1]]()
