"""A Django application with one large table, and the migrations that the benchmark applies."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import django
from django.conf import settings
from django.db import connections, migrations, models
from django.db.migrations.state import ProjectState

CUSTOMERS = 20_000
NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < %s)"


def save_customers(apps: Any, editor: Any) -> None:
    """Fill a column row by row, as data migrations commonly do."""
    for customer in apps.get_model("shop", "Customer").objects.using(editor.connection.alias):
        customer.name = customer.email.partition("@")[0]
        customer.save()


TABLES = [
    migrations.CreateModel(
        "Customer",
        [
            ("id", models.BigAutoField(primary_key=True)),
            ("email", models.EmailField(unique=True)),
            ("name", models.CharField(max_length=20)),
        ],
    ),
    migrations.CreateModel(
        "Event",
        [
            ("id", models.BigAutoField(primary_key=True)),
            ("day", models.IntegerField(db_index=True)),
            ("amount", models.IntegerField()),
            ("note", models.CharField(max_length=200)),
        ],
    ),
]
MIGRATIONS = {
    "add a field with a default": [
        migrations.AddField("Event", "is_read", models.BooleanField(default=False))
    ],
    "rename a field": [migrations.RenameField("Event", "is_read", "is_seen")],
    "remove a field": [migrations.RemoveField("Event", "is_seen")],
    "add an index": [migrations.AddIndex("Event", models.Index(fields=["amount"], name="amount"))],
    "rebuild the table": [migrations.AlterField("Event", "note", models.TextField())],
    f"rebuild and save {CUSTOMERS:,} rows": [
        migrations.AlterField("Customer", "name", models.CharField(max_length=50)),
        migrations.RunPython(save_customers),
    ],
}


def create(path: Path, url: str, rows: int) -> ProjectState:
    """Configure the aliases "default" (SQLite) and "rqlite", and fill the SQLite file."""
    settings.configure(
        DATABASES={
            "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": path},
            "rqlite": {"ENGINE": "django_rqlite", "NAME": url},
        }
    )
    django.setup()
    state = migrate("default", ProjectState(), TABLES)
    with connections["default"].cursor() as cursor:
        cursor.execute(
            f"{NUMBERS} INSERT INTO shop_customer SELECT i, i || '@example.com', '' FROM n",
            [CUSTOMERS],
        )
        cursor.execute(
            f"{NUMBERS} INSERT INTO shop_event "
            "SELECT i, i * 1000 / %s, i * 7919 %% 10000, hex(randomblob(85)) FROM n",
            [rows, rows],
        )
    return state


def migrate(alias: str, state: ProjectState, operations: list[Any]) -> ProjectState:
    """Apply the operations as one atomic migration, and return the new state."""
    migration = migrations.Migration("step", "shop")
    migration.operations = operations
    with connections[alias].schema_editor() as editor:
        return migration.apply(state.clone(), editor)
