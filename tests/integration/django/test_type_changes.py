"""A migration to another field type keeps the values readable, or fails with nothing changed."""

from collections.abc import Iterator
from datetime import date, datetime, timedelta
from decimal import ROUND_HALF_UP, Decimal
from random import Random
from typing import Any

import pytest
from django.db import DatabaseError, DataError, connection, migrations, models
from django.db.migrations.state import ProjectState
from django.db.models.functions import Now
from django.test import override_settings

from tests.support.busy_writer import busy_writer
from tests.support.django_project.databases import use
from tests.support.properties import slow_except
from tests.support.type_changes import CHANGES, FAILS, KEY

FIELDS = {
    "text": models.CharField(max_length=60, null=True),
    "integer": models.BigIntegerField(null=True),
    "float": models.FloatField(null=True),
    "decimal": models.DecimalField(max_digits=8, decimal_places=2, null=True),
    "price": models.DecimalField(max_digits=4, decimal_places=2, null=True),
    "boolean": models.BooleanField(null=True),
    "date": models.DateField(null=True),
    "datetime": models.DateTimeField(null=True),
    "time": models.TimeField(null=True),
    "duration": models.DurationField(null=True),
    "uuid": models.UUIDField(null=True),
    "json": models.JSONField(null=True),
    "binary": models.BinaryField(null=True),
}
ONLY_DJANGO = [
    ("decimal", Decimal(100), "price", FAILS),
    ("integer", 100, "price", FAILS),
    ("float", 0.1 + 0.2, "decimal", Decimal("0.30")),
    ("text", "1.125", "decimal", Decimal("1.13")),
    ("float", 99.999, "price", FAILS),
    ("float", 999999.995, "decimal", FAILS),
    ("text", "1 day", "duration", FAILS),
    ("duration", timedelta(hours=1), "time", FAILS),
]


@pytest.fixture(autouse=True)
def _database(url: str) -> Iterator[None]:
    with override_settings(USE_TZ=False):
        use("default", url)
        yield
        use("default", ":memory:")


def apply(state: Any, *operations: Any, atomic: bool = True) -> Any:
    migration = migrations.Migration("change", "billing")
    migration.operations, migration.atomic = operations, atomic
    with connection.schema_editor(atomic=atomic) as editor:
        return migration.apply(state.clone(), editor)


def create_bill(field: Any) -> Any:
    return apply(ProjectState(), migrations.CreateModel("Bill", [("value", field)]))


def objects(state: Any, model: str = "Bill") -> Any:
    return state.apps.get_model("billing", model).objects


@pytest.mark.parametrize(
    ("old", "value", "new", "expected"), slow_except(CHANGES + ONLY_DJANGO, "float")
)
def test_type_change(old: str, value: Any, new: str, expected: Any) -> None:
    state = create_bill(FIELDS[old])
    objects(state).create(value=value)
    objects(state).create(value=None)
    change = migrations.AlterField("Bill", "value", FIELDS[new])
    if expected is FAILS:
        with pytest.raises(DatabaseError, match=r"cannot convert billing_bill\.value|JSON_VALID"):
            apply(state, change)
        expected = value
    else:
        state = apply(state, change)
    assert [bill.value for bill in objects(state).order_by("id")] == [expected, None]
    assert objects(state).filter(value=expected).count() == 1


def test_integer_conversion_keeps_cents() -> None:
    state = create_bill(FIELDS["decimal"])
    objects(state).create(value="12.34")
    change = migrations.AlterField("Bill", "value", FIELDS["integer"])
    with pytest.raises(DataError, match=r"12\.34 \(scale or round the values in an earlier step"):
        apply(state, change)
    scale = migrations.RunSQL("UPDATE billing_bill SET value = round(value * 100)")
    assert objects(apply(state, scale, change)).get().value == 1234


def assert_rounds_half_up(values: list[Decimal], places: int) -> None:
    state = create_bill(models.DecimalField(max_digits=60, decimal_places=40))
    bills = objects(state)
    bills.bulk_create(bills.model(value=value) for value in values)
    field = models.DecimalField(max_digits=50, decimal_places=places)
    bills = objects(apply(state, migrations.AlterField("Bill", "value", field)))
    expected = [value.quantize(Decimal(10) ** -places, ROUND_HALF_UP) for value in values]
    assert list(bills.order_by("id").values_list("value", flat=True)) == expected
    assert bills.filter(value__in=expected).count() == len(values)


def test_half_cents_round_away_from_zero() -> None:
    assert_rounds_half_up([Decimal(mills) / 1000 for mills in range(-49995, 50000, 10)], 2)


@pytest.mark.parametrize("places", [2, 0, 1, 4, 8, 18, 24])
def test_near_ties_of_every_magnitude(places: int) -> None:
    random, values = Random(0), []
    for digits in list(range(18)) * 20:
        tie = random.randint(-(10**digits), 10**digits) + Decimal("0.5")
        last_digit = Decimal(10) ** (tie.adjusted() - 14)  # Django reads 15 significant digits
        values += [tie.quantize(last_digit.normalize()) + step * last_digit for step in (-1, 0, 1)]
    assert_rounds_half_up([value.scaleb(-places) for value in values], places)


def test_failure_changes_nothing_without_atomic() -> None:
    state = create_bill(FIELDS["text"])
    objects(state).create(value="007")
    with pytest.raises(DataError, match=r"^cannot convert .* new type: 7$"):
        apply(state, migrations.AlterField("Bill", "value", FIELDS["date"]), atomic=False)
    assert objects(state).get().value == "007"


def test_foreign_keys_follow_a_converted_key() -> None:
    fields = [
        ("bill", models.ForeignKey("billing.Bill", models.CASCADE, related_name="+")),
        ("copies", models.ManyToManyField("billing.Bill")),
    ]
    state = create_bill(models.CharField(max_length=36, primary_key=True))
    state = apply(state, migrations.CreateModel("Line", fields))
    bill = objects(state).create(value=str(KEY))
    objects(state, "Line").create(bill=bill).copies.add(bill)
    state = apply(state, migrations.AlterField("Bill", "value", models.UUIDField(primary_key=True)))
    line = objects(state, "Line").get(bill=KEY)
    assert line.bill.pk == line.copies.get().pk == KEY


def test_sqlmigrate_shows_the_conversion() -> None:
    state = create_bill(FIELDS["datetime"])
    migration = migrations.Migration("change", "billing")
    migration.operations = [migrations.AlterField("Bill", "value", FIELDS["date"])]
    with connection.schema_editor(collect_sql=True) as editor:
        migration.apply(state, editor, collect_sql=True)
    assert editor.collected_sql[-1].startswith('UPDATE "billing_bill" SET "value" = ')


def test_mixed_bulk_create_computes_a_default() -> None:
    bills = objects(create_bill(models.DateTimeField(db_default=Now() + timedelta(days=9))))
    bills.bulk_create([bills.model(), bills.model(value=datetime(2001, 1, 1))])
    bills.create()
    assert [bill.value > datetime.now() for bill in bills.order_by("id")] == [True, False, True]


@pytest.mark.parametrize("field", [models.DateField, models.TimeField])
def test_datetime_default_follows_the_new_type(field: Any) -> None:
    state = create_bill(models.DateTimeField(db_default=Now()))
    state = apply(state, migrations.AlterField("Bill", "value", field(db_default=Now())))
    bills = objects(state)
    first = bills.create()
    assert first.value is not None
    bills.bulk_create([bills.model(), bills.model(value=first.value)])
    assert [type(bill.value) for bill in bills.all()] == [type(first.value)] * 3


def test_concurrent_inserts_are_rounded(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    state = create_bill(FIELDS["float"])
    insert = "INSERT INTO billing_bill (value) VALUES (coalesce(2.675, ?))"
    with busy_writer(monkeypatch, url, insert, True) as traffic:
        state = apply(state, migrations.AlterField("Bill", "value", FIELDS["decimal"]))
    assert objects(state).filter(value="2.68").count() == traffic.inserts


def test_concurrent_inserts_are_converted(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    state = create_bill(FIELDS["datetime"])
    insert = "INSERT INTO billing_bill (value) VALUES (coalesce('2024-05-06 10:30:00', ?))"
    with busy_writer(monkeypatch, url, insert, True) as traffic:
        state = apply(state, migrations.AlterField("Bill", "value", FIELDS["date"]))
    assert objects(state).filter(value=date(2024, 5, 6)).count() == traffic.inserts
