"""A Django application with one large table, and the migrations that the benchmark applies."""

import sys
from importlib import import_module
from pathlib import Path
from typing import Any

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connections, migrations, models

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
    "lengthen a field, allow NULL": [
        migrations.AlterField("Event", "note", models.CharField(max_length=300, null=True))
    ],
    "make a field NOT NULL": [
        migrations.AlterField("Event", "note", models.CharField(max_length=300))
    ],
    # A DEFAULT clause cannot change in place.
    "rebuild the table": [migrations.AlterField("Event", "note", models.TextField(db_default=""))],
    f"rebuild and save {CUSTOMERS:,} rows": [
        migrations.AlterField("Customer", "name", models.CharField(max_length=50, db_default="")),
        migrations.RunPython(save_customers),
    ],
}
STEPS = {"create the tables": TABLES, **MIGRATIONS}
_NAMES = {title: f"{number:04}_step" for number, title in enumerate(STEPS, 1)}
_MIGRATION_FILE = """\
from django.db import migrations

from {module} import STEPS


class Migration(migrations.Migration):
    dependencies = {dependencies!r}
    operations = STEPS[{title!r}]
"""


def create(path: Path, url: str, rows: int) -> None:
    """Configure the aliases "default" (SQLite) and "rqlite", and fill the SQLite file."""
    _write_app(path.parent)
    sys.path.insert(0, str(path.parent))
    settings.configure(
        INSTALLED_APPS=["shop"],
        DATABASES={
            "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": path},
            "rqlite": {"ENGINE": "django_rqlite", "NAME": url},
        },
    )
    django.setup()
    import_module("django_rqlite.base")  # it must be loaded before `migrate` starts
    migrate("default", "create the tables")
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


def migrate(alias: str, title: str) -> None:
    """Run `migrate` up to the migration with this title."""
    call_command("migrate", "shop", _NAMES[title], database=alias, verbosity=0)


def _write_app(folder: Path) -> None:
    """Write the "shop" application, whose migration files take their operations from `STEPS`."""
    package = folder / "shop" / "migrations"
    package.mkdir(parents=True)
    (package.parent / "__init__.py").touch()
    (package / "__init__.py").touch()

    dependencies: list[tuple[str, str]] = []
    for title, name in _NAMES.items():
        source = _MIGRATION_FILE.format(module=__name__, dependencies=dependencies, title=title)
        (package / f"{name}.py").write_text(source)
        dependencies = [("shop", name)]
