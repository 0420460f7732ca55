"""Features added in Django 6.1: UUID functions and database-level ON DELETE."""

import time
import uuid
from collections.abc import Iterator
from typing import Any

import django
import pytest
from django.apps.registry import Apps
from django.db import models, transaction
from django.db.models import functions

from tests.integration.django.migrating import model
from tests.support.django_project.databases import django_at, make_tables
from tests.support.servers import empty_url

pytestmark = pytest.mark.skipif(django.VERSION < (6, 1), reason="needs Django 6.1")


@pytest.fixture(
    params=[
        "embedded_server",
        "embedded_with_everything",
        pytest.param("rqlited_node", marks=pytest.mark.rqlited),
        pytest.param("rqlited_with_keys", marks=pytest.mark.rqlited),
    ]
)
def database(request: pytest.FixtureRequest) -> Iterator[Any]:
    """An empty database, on servers with and without -fk."""
    with django_at(empty_url(request, request.param)) as made:
        yield made


@pytest.mark.parametrize("version", [4, 7])
def test_uuids(database: Any, version: int) -> None:
    function = getattr(functions, f"UUID{version}")
    key = models.UUIDField(primary_key=True, db_default=function())
    token = model(Apps(), "Token", key=key, other=models.UUIDField(null=True))
    make_tables(database, token)
    began = time.time()
    created = [token.objects.create(), token.objects.create(other=function())]
    created += token.objects.bulk_create(
        [token(), token(other=function()), token(key=uuid.UUID(int=1))]
    )
    with transaction.atomic():
        created += [token.objects.create(), *token.objects.bulk_create([token(), token()])]
        assert token.objects.filter(pk=created[0].pk).update(other=function()) == 1
    stored = dict(token.objects.values_list("key", "other"))
    assert set(stored) == {instance.pk for instance in created}
    assert token.objects.update(other=function()) == 8
    made = {*stored, *stored.values(), *token.objects.values_list(function(), flat=True)}
    made.update(token.objects.values_list("other", flat=True))
    made -= {None, uuid.UUID(int=1)}
    assert len(made) == 7 + 3 + 8 + 8
    assert {(identifier.version, identifier.variant) for identifier in made} == {
        (version, uuid.RFC_4122)
    }
    if version == 7:
        assert all(
            began - 1 < (identifier.int >> 80) / 1000 < time.time() + 1 for identifier in made
        )


def test_uuid7_values_are_in_order(database: Any) -> None:
    database.close()
    now = time.time()
    database.settings_dict["OPTIONS"]["clock"] = lambda: now
    key = models.UUIDField(db_default=functions.UUID7())
    token = model(Apps(), "Token", key=key, note=models.TextField())
    make_tables(database, token)
    token.objects.bulk_create(token() for _ in range(20))
    with transaction.atomic():
        for _ in range(5):
            token.objects.create()
            last = token.objects.create(key=uuid.UUID(int=1))
            token.objects.filter(pk=last.pk).update(key=functions.UUID7())

    keys = list(token.objects.order_by("id").values_list("key", flat=True))
    assert keys == sorted(keys)
    assert (keys[-1].int >> 80) - now * 1000 == pytest.approx(0, abs=2)


def test_a_new_random_column_gives_each_row_its_own_value(database: Any) -> None:
    before = model(Apps(), "Token", note=models.TextField())
    field = models.UUIDField(db_default=functions.UUID4())
    after = model(Apps(), "Token", note=models.TextField(), key=field)
    make_tables(database, before)
    before.objects.bulk_create([before(), before()])
    with database.schema_editor() as editor:
        editor.add_field(before, field)
    assert [key.version for key in set(after.objects.values_list("key", flat=True))] == [4, 4]


@pytest.mark.parametrize(
    ("rule", "left"), [("DB_CASCADE", []), ("DB_SET_NULL", [None]), ("DB_SET_DEFAULT", [1])]
)
def test_on_delete_leaves_no_orphans(database: Any, rule: str, left: list[int | None]) -> None:
    apps = Apps(["tests.support.django_project.shop"])
    parent = model(apps, "Parent")
    key = models.ForeignKey(parent, getattr(models, rule), null=True, db_default=1)
    child = model(apps, "Child", parent=key)
    make_tables(database, parent, child)
    parent.objects.create(pk=1)
    child.objects.create(parent=parent.objects.create(pk=2))
    errors = {message.id for message in child.check(databases=["default"]) if message.is_serious()}
    assert "fields.E324" not in errors
    parent.objects.get(pk=2).delete()
    assert list(child.objects.values_list("parent", flat=True)) == left
