"""An atomic block reports its lock wait, and no built-in field needs a dry run."""

import datetime as dt
import uuid
from decimal import Decimal
from typing import Any

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import models, transaction
from django.test.utils import isolate_apps
from django.utils import timezone

from pyrqlite import events
from tests.support.django_project.shop.models import Customer
from tests.support.meter import counted

# Subclasses come before their bases.
SAMPLES = {
    models.DateTimeField: timezone.now(),
    models.DateField: dt.date(2026, 11, 23),
    models.TimeField: dt.time(12, 30),
    models.DurationField: dt.timedelta(days=3),
    models.IntegerField: 7,
    models.FloatField: 0.1 + 0.2,
    models.DecimalField: Decimal("1.25"),
    models.BooleanField: True,
    models.BinaryField: b"\x00\xff",
    models.UUIDField: uuid.UUID(int=5),
    models.JSONField: {"a": [1, 2.5, None, "ü"]},
    (models.GenericIPAddressField, models.IPAddressField): "192.0.2.1",
    (models.CharField, models.TextField, models.FileField, models.FilePathField): "ü.png",
}
# These have no value of their own; see `test_derived_fields_need_no_dry_run`.
DERIVED = (models.fields.related.RelatedField, models.GeneratedField, models.CompositePrimaryKey)
FIELDS = [
    kind
    for kind in vars(models).values()
    if isinstance(kind, type) and issubclass(kind, models.Field)
    if kind not in (models.Field, models.OrderWrt) and not issubclass(kind, DERIVED)
]


def create_model(connection: Any, name: str, **fields: Any) -> Any:
    model = type(name, (models.Model,), {"__module__": Customer.__module__, **fields})
    with connection.schema_editor() as editor:
        editor.create_model(model)
    return model


def dry_runs(calls: list[events.Call]) -> list[object]:
    return [(call.statement, call.dry_runs) for call in calls if call.dry_runs]


@pytest.mark.parametrize("kind", FIELDS)
def test_field_needs_no_dry_run(shop: Any, calls: list[events.Call], kind: Any) -> None:
    value = next(value for base, value in SAMPLES.items() if issubclass(kind, base))
    options = {"max_digits": 5, "decimal_places": 2} if kind is models.DecimalField else {}
    field = kind(primary_key=issubclass(kind, models.AutoField), **options)
    with isolate_apps("tests.support.django_project.shop"):
        rows = create_model(shop, "Sample", value=field).objects
    calls.clear()
    with transaction.atomic():
        rows.create(value=value).save()
        assert rows.get(value=value).value == value
    with transaction.atomic():
        rows.filter(value=value).update(value=value)
        assert rows.get().value == value
    assert dry_runs(calls) == []


def test_derived_fields_need_no_dry_run(shop: Any, calls: list[events.Call]) -> None:
    with isolate_apps("tests.support.django_project.shop"):
        tags = create_model(shop, "Label")
        posts = create_model(
            shop,
            "Post",
            main=models.OneToOneField(tags, models.CASCADE, related_name="+"),
            Meta=type("Meta", (), {"order_with_respect_to": "main"}),
            tags=models.ManyToManyField(tags),
            votes=models.IntegerField(db_default=2),
            score=models.GeneratedField(
                expression=models.F("votes") * 2,
                output_field=models.IntegerField(),
                db_persist=True,
            ),
        )
        pages = create_model(
            shop,
            "Page",
            pk=models.CompositePrimaryKey("post_id", "number"),
            post=models.ForeignKey(posts, models.CASCADE),
            number=models.IntegerField(),
        )
    calls.clear()
    with transaction.atomic():
        tag = tags.objects.create()
        post = posts.objects.create(main=tag)
        post.tags.add(tag)
        pages.objects.create(post=post, number=1)
        found = pages.objects.get(pk=(post.pk, 1)).post
        assert (found.score, found.main, found.tags.get()) == (4, tag, tag)
    assert dry_runs(calls) == []


def test_lock_wait_is_logged(shop: Any, caplog: pytest.LogCaptureFixture) -> None:
    listener = events.log_slow_calls(0)
    try:
        with transaction.atomic():
            Customer.objects.create(name="ann")
    finally:
        events.listeners.remove(listener)
    [message] = (message for message in caplog.messages if "s waiting for a lock" in message)
    assert message.startswith("LOCK took ")


def test_profile_of_an_asynchronous_view(shop: Any) -> None:
    @transaction.atomic
    def add(name: str) -> None:
        with transaction.atomic():
            Customer.objects.create(name=name)

    async def view() -> events.Profile:
        with events.profile() as report:
            for number in range(3):
                await sync_to_async(add)(f"secret {number}")
        return report

    report = async_to_sync(view)()

    found = {statement.split()[0]: calls for statement, calls in counted(report).items()}
    assert found == dict.fromkeys(["BEGIN", "SAVEPOINT", "LOCK", "INSERT", "RELEASE", "COMMIT"], 3)
    assert "secret" not in str(report)
