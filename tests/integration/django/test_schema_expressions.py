"""Expressions in generated fields, indexes, constraints and defaults.

Results are compared with Django's SQLite backend.
"""

import datetime
from collections.abc import Iterator
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from django.apps.registry import Apps
from django.db import IntegrityError, NotSupportedError, connections, models, transaction
from django.db.backends.sqlite3.base import DatabaseWrapper as SQLiteWrapper
from django.db.models import Count, F, Q, Value, Window
from django.db.models import functions as f
from django.utils import timezone

from tests.support.django_project.databases import use
from tests.support.meter import measure
from tests.support.servers import empty_url

BERLIN, NEW_YORK = ZoneInfo("Europe/Berlin"), ZoneInfo("America/New_York")
INDIA = datetime.timezone(datetime.timedelta(hours=5, minutes=30))
DAY = datetime.timedelta(days=1)
BOTH = ("default", "stock")


@pytest.fixture(
    autouse=True,
    params=[
        "embedded_server",
        pytest.param("rqlited_node", marks=pytest.mark.rqlited),
        pytest.param("rqlited_with_keys", marks=pytest.mark.rqlited),
    ],
)
def rqlite_database(request: pytest.FixtureRequest) -> Iterator[Any]:
    """The default database on a server without extensions, plus Django's SQLite as `stock`."""
    url = empty_url(request, request.param)
    made = use("default", url)
    stock = SQLiteWrapper({**made.settings_dict, "NAME": ":memory:"}, "stock")
    connections["stock"] = stock
    with timezone.override("UTC"):
        yield made
    del connections["stock"]
    if stock.connection:
        stock.connection.close()
    use("default", ":memory:")


def model(meta: dict[str, Any] | None = None, **fields: Any) -> Any:
    """Return a model for the `sample` table, with a field of each type plus the given fields."""
    options = {"app_label": "a", "apps": Apps(), "db_table": "sample", **(meta or {})}
    usual = {
        "n": models.BigIntegerField(null=True),
        "x": models.FloatField(null=True),
        "price": models.DecimalField(max_digits=8, decimal_places=2, null=True),
        "name": models.CharField(max_length=20, null=True, db_collation="NOCASE"),
        "note": models.TextField(null=True),
        "start": models.DateTimeField(null=True),
        "end": models.DateTimeField(null=True),
        "date": models.DateField(null=True),
        "time": models.TimeField(null=True),
        "span": models.DurationField(null=True),
    }
    body = {"__module__": "a", "Meta": type("Meta", (), options), **usual, **fields}
    return type("Sample", (models.Model,), body)


def row(n: int, x: float, name: str, start: str, span: datetime.timedelta) -> dict[str, Any]:
    moment = datetime.datetime.fromisoformat(start + "Z")
    times = {"start": moment, "end": moment + span / 3, "date": moment.date(), "span": span}
    return {"n": n, "x": x, "price": Decimal(n) / 4, "name": name, "time": moment.time(), **times}


ROWS = [
    row(7, 2.5, "Köln", "2024-03-31 00:59:59.999999", datetime.timedelta(microseconds=1)),
    row(-13, -0.3, "", "2024-10-27 22:30:00", -DAY * 1.5),
    row(0, 1e6 + 0.1, "it's 100%s", "1969-12-31 23:00:00.000250", DAY * 400),
    row(12, 9.0, "a" * 19 + "z", "2041-01-01 03:00:00", datetime.timedelta(seconds=-0.25)),
    {},
]
PARTS = ["year", "iso_year", "quarter", "month", "week", "day", "week_day", "iso_week_day"]
DATES, TIMES = ["year", "quarter", "month", "week", "day"], ["hour", "minute", "second"]
EXPRESSIONS: dict[str, list[Any]] = {
    "numbers": [
        *(
            function(name)
            for function in (f.Floor, f.Ceil, f.Degrees, f.Radians, f.Sign, f.Round, f.Abs)
            for name in ("n", "x", "price")
        ),
        f.Floor("x") / 4,
        f.Floor(-F("x") * f.Pi()),
        f.Mod("n", 5) / 2,
        f.Mod("n", -5),
        f.Mod("x", 0.1),
        f.Mod("price", Decimal("0.5")),
        f.Mod(100, "n"),
        f.Mod(f.Mod(f.Mod("n", 11), "n") * 31 + F("n"), 7),
        f.Mod(f.Mod("n", 5) / 2, 1),
        f.Floor(f.Mod(f.Ceil("x"), 7)),
        F("n").bitxor(5),
        F("n").bitxor(F("n") % 3).bitxor(-1),
    ],
    "roots": [f.Sqrt("x"), f.Sqrt("n")],
    "texts": [
        f.LPad("name", 8, Value("%s")),
        f.RPad("name", F("n"), Value("-'")),
        f.LPad(f.Cast("n", models.TextField()), 6, Value("0")),
        f.Repeat("name", 3),
        f.Repeat(Value("*"), F("n")),
        f.Reverse("name"),
        f.Reverse(f.Lower(f.Concat("name", "n", Value("!"), output_field=models.CharField()))),
        f.Left(f.RPad("name", 5), 4),
    ],
    "parts": [
        *(f.Extract(name, part) for name in ("start", "date") for part in PARTS),
        *(f.Extract(name, part) for name in ("start", "time") for part in TIMES),
        *(f.Trunc(name, kind) for name in ("start", "date") for kind in DATES),
        *(f.Trunc(name, kind) for name in ("start", "time") for kind in TIMES),
        f.TruncDate("start"),
        f.TruncTime("start"),
        f.Trunc("start", "month", output_field=models.DateField()),
    ],
    "zones": [
        f.TruncDate("start", tzinfo=BERLIN),
        f.TruncTime("start", tzinfo=BERLIN),
        f.TruncQuarter("start", tzinfo=INDIA),
        f.ExtractHour("start", tzinfo=NEW_YORK),
        f.Mod(f.ExtractWeek(f.TruncDate("start", tzinfo=BERLIN)), 2),
    ],
    "durations": [
        F("start") + F("span"),
        F("span") + F("start"),
        F("start") - F("span"),
        F("date") + F("span"),
        F("date") - F("span"),
        F("time") + F("span"),
        F("start") + DAY - F("span"),
        F("end") - F("start"),
        F("date") - Value(datetime.date(2000, 2, 29)),
        F("time") - Value(datetime.time(12, 0, 0, 5)),
        F("start") + (F("end") - F("start")),
        F("span") + DAY,
        *(
            models.ExpressionWrapper(expression, models.DurationField())
            for expression in (F("span") * 3, F("span") / 4, F("x") * F("span"))
        ),
        f.ExtractMonth(F("start") + F("span")),
    ],
}


class Untyped(models.Field):
    """A column without type affinity."""

    def db_type(self, connection: Any) -> str:
        return "blob"


def generated_field(expression: Any, *, stored: bool = True) -> Any:
    return models.GeneratedField(expression=expression, output_field=Untyped(), db_persist=stored)


def create(sample: Any, *aliases: str) -> None:
    for alias in aliases or BOTH:
        with connections[alias].schema_editor() as editor:
            editor.create_model(sample)


def fill(sample: Any) -> None:
    for alias in BOTH:
        with transaction.atomic(alias):
            sample.objects.using(alias).bulk_create(sample(**field_values) for field_values in ROWS)


def fetch_all(alias: str, sql: str) -> list[tuple[Any, ...]]:
    with connections[alias].cursor() as cursor:
        return [tuple(record) for record in cursor.execute(sql).fetchall()]


def assert_same(sql: str) -> None:
    """Assert that both databases give equal values of equal types."""
    found, expected = (
        [[(v, type(v)) for v in record] for record in fetch_all(db, sql)] for db in BOTH
    )
    assert found == expected


@pytest.mark.parametrize("kind", EXPRESSIONS)
def test_values_match_sqlite(kind: str) -> None:
    named = {f"g{number}": expression for number, expression in enumerate(EXPRESSIONS[kind])}
    sample = model(**{name: generated_field(expression) for name, expression in named.items()})
    create(sample)
    fill(sample)
    assert_same("SELECT * FROM sample ORDER BY id")
    # Django validates constraints with a query, so that must agree with the schema.
    query = sample.objects.order_by("id").values_list(*named.values())
    assert list(query) == list(query.using("stock"))


def test_constraints_and_indexes_outlive_migrations(rqlite_database: Any) -> None:
    short = models.CheckConstraint(condition=Q(end__lte=F("start") + DAY * 200), name="short")
    weekday = models.CheckConstraint(condition=~Q(start__iso_week_day=5), name="weekday")
    daily = models.UniqueConstraint(f.TruncDate("start", tzinfo=BERLIN), name="daily")
    long = models.Index((F("end") - F("start")).desc(), condition=Q(date__month__gt=2), name="long")
    meta = {"constraints": [short, weekday, daily], "indexes": [long]}
    # Too long for sqlparse.
    root = {"root": generated_field(f.Sqrt("x"), stored=False)}
    before = model(meta, **root)
    flag = models.BooleanField(default=bool)  # a callable default needs a rebuild
    after = model(meta, root=generated_field(f.Sqrt("x"), stored=False), flag=flag)
    create(before)
    fill(before)
    with rqlite_database.schema_editor(collect_sql=True) as editor:
        editor.add_field(before, after._meta.get_field("flag"))
    assert any("CREATE UNIQUE INDEX" in sql for sql in editor.collected_sql)
    described = []
    for alias in BOTH:
        connection, objects = connections[alias], after.objects.using(alias)
        with connection.schema_editor() as editor:
            editor.add_field(before, after._meta.get_field("flag"))
        start = ROWS[0]["start"] + DAY
        for name, values in {
            "short": {"start": start, "end": start + DAY * 200.5},
            "weekday": {"start": start + DAY * 4},
            "daily": {"start": start - DAY * 0.9},
        }.items():
            with pytest.raises(IntegrityError, match=name):
                objects.create(**values)
        with connection.cursor() as cursor:
            found = connection.introspection.get_constraints(cursor, "sample")
            columns = connection.introspection.get_table_description(cursor, "sample")
        described.append(
            (
                {name: set(constraint["columns"]) for name, constraint in found.items()},
                {column.name: column.collation for column in columns},
            )
        )
        rest = model({"constraints": [weekday]}, flag=models.BooleanField(default=0))
        with connection.schema_editor() as editor:
            editor.remove_index(after, long)
            editor.remove_constraint(after, daily)
            editor.remove_constraint(rest, short)
        rest.objects.using(alias).create(start=ROWS[0]["start"], end=start + DAY * 999)
    assert described[0] == described[1]

    # A change in place keeps the order of the columns, and SQLite's rebuild does not.
    names = "SELECT name FROM pragma_table_xinfo('sample') ORDER BY name"
    assert_same(names)
    columns = ", ".join(f'"{name}"' for (name,) in fetch_all("default", names))
    assert_same(f"SELECT {columns} FROM sample ORDER BY id")


def test_a_query_uses_the_index() -> None:
    sample = model({"indexes": [models.Index(f.Floor("x"), name="whole")]})
    create(sample, "default")
    assert "whole" in sample.objects.alias(whole=f.Floor("x")).filter(whole=2).explain()


@pytest.mark.parametrize("kind", sorted(set(EXPRESSIONS) - {"roots"}))
def test_writes_need_no_dry_run(kind: str) -> None:
    sample = model(
        **{f"g{n}": generated_field(expression) for n, expression in enumerate(EXPRESSIONS[kind])}
    )
    create(sample, "default")

    def write(first: int) -> None:
        with transaction.atomic():
            for key, values in enumerate(ROWS, first):
                sample.objects.create(pk=key, **values)
            sample.objects.filter(pk=first).update(start=F("start") + DAY, x=f.Floor("x"))

    write(1)  # the driver creates its own tables
    assert measure(lambda: write(10)).entries == 2  # the lock and the commit


def test_defaults() -> None:
    def fields() -> dict[str, Any]:
        return {
            "made": models.DateTimeField(db_default=f.Now()),
            "due": models.DateTimeField(db_default=f.Now() + DAY * 30),
            "today": models.DateField(db_default=f.TruncDate(f.Now(), tzinfo=BERLIN)),
            "code": models.TextField(db_default=f.Reverse(f.LPad(Value("7%"), 4, Value("0")))),
            "chance": models.FloatField(db_default=f.Random() * f.Floor(Value(2.5))),
            "angle": models.FloatField(db_default=f.Radians(f.Round(f.Random() * 360))),
        }

    sample = model(**fields())
    create(sample, "default")
    sample.objects.create()
    sample.objects.bulk_create([sample(), sample(code="%700")])
    for instance in sample.objects.all():
        assert instance.due - instance.made == DAY * 30
        assert instance.today == instance.made.astimezone(BERLIN).date()
        assert instance.code == "%700"
    assert len({instance.chance for instance in sample.objects.filter(chance__range=(0, 2))}) == 3


def test_a_default_fills_the_nulls_of_a_column(rqlite_database: Any) -> None:
    default = f.TruncMonth(Value(datetime.date(2024, 3, 30)))
    before, after = model(), model(date=models.DateField(db_default=default))
    create(before, "default")
    before.objects.create()
    for collect_sql in (True, False):
        with rqlite_database.schema_editor(collect_sql=collect_sql) as editor:
            editor.alter_field(
                before, *(version._meta.get_field("date") for version in (before, after))
            )
    assert after.objects.get().date == datetime.date(2024, 3, 1)


@pytest.mark.parametrize(
    ("field", "message"),
    [
        (generated_field(f.Reverse("note")), "max_length"),
        (generated_field(f.Power("x", 2)), "-extensions-path"),
        (generated_field(f.Sqrt(f.Sqrt("x"))), "stored in the schema.*too long"),
        (generated_field(f.Random()), "use db_default"),
        (models.IntegerField(db_default=f.Floor(f.Random() * 6)), "random value several times"),
    ],
)
def test_unsupported_expression_leaves_the_schema_unchanged(
    rqlite_database: Any, field: Any, message: str
) -> None:
    sample = model()
    create(sample, "default")
    before = fetch_all("default", "SELECT sql FROM sqlite_master WHERE name LIKE '%sample'")
    with pytest.raises(NotSupportedError, match=message), rqlite_database.schema_editor() as editor:
        editor.add_field(sample, model(extra=field.clone())._meta.get_field("extra"))
    assert fetch_all("default", "SELECT sql FROM sqlite_master WHERE name LIKE '%sample'") == before


@pytest.mark.parametrize("values", [{"name": "x" * 200}, {"x": 1e300}])
def test_a_value_beyond_the_limits_is_refused(values: dict[str, Any]) -> None:
    sample = model(back=generated_field(f.Reverse("name")), rest=generated_field(f.Mod("x", 0.1)))
    create(sample, "default")
    with pytest.raises(NotSupportedError, match="takes"):
        sample.objects.create(**values)
    with pytest.raises(NotSupportedError, match="takes"), transaction.atomic():
        sample.objects.create(**values)
    assert not sample.objects.exists()


def test_functions_applied_to_windows_and_aggregates() -> None:
    sample = model()
    create(sample)
    fill(sample)
    rank, last = Window(f.RowNumber(), order_by="id"), Window(f.Lag("start"), order_by="id")
    for query in (
        sample.objects.order_by("id").values_list(f.Floor(rank / 2.0), f.Mod(rank, 2), last + DAY),
        sample.objects.order_by("id").values_list(f.TruncDate(last, tzinfo=BERLIN)),
        sample.objects.values("note").annotate(a=f.Mod(Count("*"), 3), b=f.Sqrt(Count("*"))),
    ):
        assert list(query) == list(query.using("stock"))


def test_text_is_no_number() -> None:
    functions = (f.Floor, f.Ceil, f.Degrees, f.Radians, f.Sqrt)
    expressions = [*(function("x") for function in functions), f.Mod("x", 2), f.Mod(7, "n")]
    sample = model(**{f"g{n}": generated_field(call) for n, call in enumerate(expressions)})
    create(sample)
    for alias in BOTH:
        # As after an import from CSV.
        fetch_all(alias, "INSERT INTO sample (n, x) VALUES ('', ''), ('2 kg', '1,5'), (2, 4)")

    assert_same("SELECT * FROM sample ORDER BY id")
    query = sample.objects.order_by("id").values_list(*expressions)
    assert list(query) == list(query.using("stock"))


def test_text_functions_refuse_what_they_cannot_count() -> None:
    sample = model()
    create(sample, "default")
    sample.objects.create(name="a\0b", n=7)
    for call in f.Reverse("name"), f.Reverse(Value(b"ab")), f.RPad("name", 5), f.Repeat("n", 2):
        with pytest.raises(NotSupportedError, match="takes"):
            list(sample.objects.values_list(call))


def test_nested_mod_of_integers_is_linear() -> None:
    sample = model()
    create(sample)
    fill(sample)
    call = Window(f.Lag("n"), order_by="id")
    sizes = []
    for divisor in (1000, 100, 11, 7, 5):
        call = f.Mod(call, divisor)
        query = sample.objects.order_by("id").values_list(call)
        sizes.append(len(str(query.query)))

    assert sizes[-1] < 5 * sizes[0]
    assert list(query) == list(query.using("stock"))


def test_a_window_function_never_enters_a_subquery() -> None:
    sample = model()
    rank = Window(f.RowNumber(), order_by="id")
    for call in f.Floor(rank + f.Random()), f.Sqrt(f.Sqrt(rank)):
        with pytest.raises(NotSupportedError, match="window function"):
            list(sample.objects.values_list(call))

    create(sample, "default")
    sample.objects.bulk_create(sample() for _ in range(3))
    total = Window(models.Sum(f.Floor(f.Random()) + 1), order_by="id")
    assert list(sample.objects.order_by("id").values_list(total, flat=True)) == [1, 2, 3]


def test_each_row_gets_its_own_random_value() -> None:
    sample = model()
    create(sample, "default")
    sample.objects.bulk_create(sample() for _ in range(64))
    chance = f.Random() * 1000
    text = f.Cast(chance, models.TextField())
    for expression in (
        f.Floor(chance),
        f.Mod(chance, 7),
        f.Sqrt(chance),
        f.Reverse(f.LPad(text, 9)),
    ):
        assert len(set(sample.objects.values_list(expression))) > 1
    coin = f.Floor(f.Random() * 2)
    assert 0 < sample.objects.alias(coin=coin).filter(coin=0).count() < 64
    assert 0 < sample.objects.annotate(coin=coin)[:64].aggregate(sum=models.Sum("coin"))["sum"] < 64
    assert sample.objects.aggregate(spread=models.StdDev(f.Random()))["spread"] > 0
    with pytest.raises(NotSupportedError, match="annotate"):
        sample.objects.all()[:64].aggregate(sum=models.Sum(coin))


def test_an_aggregate_of_a_constant_sees_all_rows() -> None:
    sample = model()
    create(sample)
    fill(sample)
    for alias in BOTH:
        spread = models.Variance(Value(3), sample=True)
        assert sample.objects.using(alias).aggregate(spread=spread) == {"spread": 0}


def test_nested_mod_of_integer_arithmetic_stays_short() -> None:
    call = Window(f.Lag("n"), order_by="id")
    sizes = []
    for divisor in (101, 7):
        call = f.Mod(call * 31 + 1, divisor)
        sizes.append(len(str(model().objects.values_list(call).query)))

    assert sizes[1] < 10 * sizes[0]


def test_a_query_takes_the_remainder_of_a_fraction_in_an_integer_column() -> None:
    sample = model()
    create(sample, "default")
    fetch_all("default", "INSERT INTO sample (n) VALUES (7.5)")

    assert sample.objects.values_list(f.Mod("n", 2), flat=True).get() == 1.5


def test_the_result_of_a_math_function_is_not_checked_for_text() -> None:
    queries = model().objects.values_list
    of_column = str(queries(f.Degrees("x")).query)
    nested = str(queries(f.Radians(f.Degrees("x"))).query)

    assert nested.count("NUMERIC") == of_column.count("NUMERIC") == 1
