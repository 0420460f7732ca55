"""Random migrations give the same result whether they change tables in place or rebuild them."""

from collections.abc import Iterator
from datetime import date
from decimal import Decimal
from random import Random
from typing import Any
from uuid import UUID

import pytest
from django.db import migrations, models

from pyrqlite import quote_name
from pyrqlite.hooks import migration_hooks
from tests.integration.django.migrating import Project
from tests.support.django_project.databases import use
from tests.support.servers import reset_server

pytestmark = [pytest.mark.slow, pytest.mark.rqlited]

MIGRATIONS = 8
ROWS = 3
NAMES = ["a", "b", "c", "d", "e", "text", "references", "order", "Mixed", "check", "default"]
DEFAULTS: dict[Any, list[Any]] = {
    models.CharField: ["", "07", "it's"],
    models.TextField: ["x", "1.50"],
    models.IntegerField: [0, -1],
    models.BigIntegerField: [1, 2**40],
    models.PositiveIntegerField: [0, 7],
    models.FloatField: [0.1, -2.5, 1e20],
    models.DecimalField: [Decimal("1.50"), Decimal(0)],
    models.BooleanField: [True, False],
    models.DateField: [date(2020, 1, 2)],
    models.JSONField: [[1], "x"],
    models.BinaryField: [b"\0a"],
    models.UUIDField: [UUID(int=5)],
}


class History:
    """A source of random operations on the model Item, which refers to Maker."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.serial = 0

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def field(self, old: Any = None) -> Any:
        """Return a field. If it replaces `old`, it usually has the same type."""
        options: dict[str, Any] = {"null": self.chance(0.5), "db_index": self.chance(0.3)}
        if self.chance(0.8 if old is not None and old.is_relation else 0.1):
            return models.ForeignKey(
                "store.Maker",
                models.CASCADE,
                related_name="+",
                db_constraint=self.chance(0.7),
                default=1,
                **options,
            )

        kind = self.random.choice(list(DEFAULTS))
        if type(old) in DEFAULTS and self.chance(0.75):
            kind = type(old)

        if kind is models.CharField:
            options["max_length"] = self.random.choice([9, 50])
            options["db_collation"] = self.random.choice([None, None, None, "NOCASE"])
        if kind is models.DecimalField:
            options.update(max_digits=9, decimal_places=2)
        if self.chance(0.3 if options["null"] else 0.9):
            options["default"] = self.random.choice(DEFAULTS[kind])
        if self.chance(0.1):
            options["db_default"] = self.random.choice(DEFAULTS[kind])
        return kind(unique=self.chance(0.05), **options)

    def links(self) -> Any:
        target = self.random.choice(["store.Maker", "store.Item"])
        return models.ManyToManyField(target, related_name="+", db_constraint=self.chance(0.7))

    def create_models(self) -> list[Any]:
        fields = [(name, self.field()) for name in self.random.sample(NAMES, 4)]
        key = ("id", models.AutoField(primary_key=True))
        return [
            migrations.CreateModel("Maker", [("id", models.AutoField(primary_key=True))]),
            migrations.CreateModel("Item", [key, *fields, ("links", self.links())]),
        ]

    def insert_rows(self, state: Any) -> Any:
        statements = []
        for model in state.apps.get_models(include_auto_created=True):
            fields = model._meta.concrete_fields
            columns = ", ".join(quote_name(field.column) for field in fields)
            for row in range(1, ROWS + 1):
                values = ", ".join(self.value(field, row) for field in fields)
                statements.append(
                    f"INSERT INTO {model._meta.db_table} ({columns}) VALUES ({values})"
                )
        return migrations.RunSQL(statements)

    def value(self, field: Any, row: int) -> str:
        if field.null and self.chance(0.3):
            return "NULL"
        if isinstance(field, models.DateField):
            return f"'2020-01-0{row}'"
        if isinstance(field, models.CharField | models.TextField):
            return self.random.choice([f"'0{row}'", f"'é{row}'", f"{row}.5"])
        return str(row)

    def operation(self, state: Any) -> Any:
        """Return an operation that is valid for the models in `state`."""
        self.serial += 1
        label = f"n{self.serial}"
        item = state.models["store", "item"]
        name = self.random.choice([name for name in item.fields if name != "id"])
        old = item.fields[name]
        new_name = self.random.choice([name for name in [*NAMES, label] if name not in item.fields])

        constraints = item.options["constraints"]
        is_used = f"'{name}__" in repr(constraints)
        kinds = ["alter"] * 6 + ["add", "link", "remove", "rename", "key", "check", "drop", "write"]

        match self.random.choice(kinds):
            case "alter" if old.many_to_many:
                return migrations.AlterField("Item", name, self.links())
            case "alter":
                return migrations.AlterField("Item", name, self.field(old))
            case "add":
                return migrations.AddField("Item", new_name, self.field())
            case "link":
                return migrations.AddField("Item", new_name, self.links())
            case "remove" if not is_used and len(item.fields) > 2:
                return migrations.RemoveField("Item", name)
            case "rename" if not is_used:
                return migrations.RenameField("Item", name, new_name)
            case "key":
                key = self.random.choice([models.AutoField, models.BigAutoField])
                model = self.random.choice(["Maker", "Item"])
                return migrations.AlterField(model, "id", key(primary_key=True))
            case "check" if not old.many_to_many:
                condition = models.Q(**{f"{name}__isnull": False})
                constraint = models.CheckConstraint(condition=condition, name=label)
                return migrations.AddConstraint("Item", constraint)
            case "drop" if constraints:
                return migrations.RemoveConstraint("Item", self.random.choice(constraints).name)
            case "write" if not old.many_to_many:
                column = state.apps.get_model("store", "Item")._meta.get_field(name).column
                value = self.random.choice(["NULL", "1", "-1"])
                return migrations.RunSQL(f'UPDATE store_item SET "{column}" = {value} WHERE id = 2')
        return self.operation(state)

    def migration(self, state: Any) -> list[Any]:
        state = state.clone()
        operations = []
        for _ in range(self.random.randint(1, 3)):
            operation = self.operation(state)
            operation.state_forwards("store", state)
            state.clear_delayed_apps_cache()
            operations.append(operation)
        return operations


@pytest.fixture(params=["rqlited_with_keys", "rqlited_node"])
def node_url(request: pytest.FixtureRequest) -> Iterator[str]:
    yield request.getfixturevalue(request.param).url
    use("default", ":memory:")


def run_history(url: str, seed: int) -> list[dict[str, Any]]:
    """Apply a history to an empty database, and describe the result of each migration."""
    use("default", url)
    reset_server(url)
    project = Project(use("default", url))
    history = History(seed)
    project.migrate(*history.create_models())
    project.migrate(history.insert_rows(project.state))

    results = []
    for _ in range(MIGRATIONS):
        operations = history.migration(project.state)
        outcome = project.outcome(*operations)
        summary = [operation.describe() for operation in operations]
        results.append({"operations": summary, "outcome": outcome, **project.describe()})
    return results


@pytest.mark.parametrize("seed", range(20))
def test_both_paths_agree(node_url: str, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    in_place = run_history(node_url, seed)

    monkeypatch.setattr(migration_hooks, "steps_in_place", lambda *_: None)
    rebuilt = run_history(node_url, seed)

    for seen, expected in zip(in_place, rebuilt, strict=True):
        assert seen == expected, expected["operations"]
