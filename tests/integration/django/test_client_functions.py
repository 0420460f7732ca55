"""On a server without extensions, Django's functions give the results of its SQLite backend."""

import datetime
import inspect
import sqlite3
from contextlib import closing, nullcontext
from decimal import Decimal
from functools import partial

import pytest
from django.apps.registry import Apps
from django.db import NotSupportedError, connections, models, transaction
from django.db.backends.sqlite3 import _functions
from django.db.backends.sqlite3.base import DatabaseWrapper as SQLiteWrapper
from django.db.models import F, Func, Q, Value, aggregates
from django.db.models import functions as f
from django.db.models.expressions import RawSQL

from django_rqlite import client_functions
from rqlite_embedded import EmbeddedServer, Options
from tests.integration.django.migrating import model
from tests.support.django_project.databases import make_tables, use
from tests.support.meter import calls_of
from tests.support.servers import empty_url

APPS = Apps()
Owner = model(APPS, "Owner", rank=models.IntegerField())
Sample = model(
    APPS,
    "Sample",
    owner=models.ForeignKey(Owner, models.CASCADE, default=1),
    n=models.IntegerField(null=True),
    x=models.FloatField(null=True),
    price=models.DecimalField(max_digits=8, decimal_places=2, null=True),
    name=models.CharField(max_length=20, null=True),
    at=models.DateTimeField(null=True),
    data=models.JSONField(default=dict),
    result=models.TextField(null=True),
)
BOTH = ("default", "stock")
BLOCKS = {"autocommit": lambda _: nullcontext(), "atomic": transaction.atomic}
MOMENT = datetime.datetime(2024, 2, 29, 13, 5, 7, tzinfo=datetime.UTC)
ROWS = [
    {"n": 3, "x": 0.5, "price": Decimal("2.25"), "name": "Köln", "at": MOMENT},
    {"n": 10**10, "x": 0.125, "price": Decimal("7.00"), "name": "", "at": MOMENT.replace(2021, 1)},
    {"n": 2, "x": 0.75, "price": Decimal("0.10"), "name": "it's 100%", "at": MOMENT.replace(1996)},
    {"n": None, "x": None, "price": None, "name": None, "at": None},
]


def names(text):
    return [getattr(f, name) for name in text.split()]


# Each function, and the fields or constants that it takes.
ON_CLIENT = [
    *((function, "x") for function in names("ACos ASin ATan Cos Cot Exp Sin Tan")),
    *((function, "name") for function in names("MD5 SHA1 SHA224 SHA256 SHA384 SHA512")),
    (f.ATan2, "x", "n"),
    (f.Ln, "price"),
    (f.Log, 2, "n"),
    (f.Power, "n", "x"),
]
IN_PLAIN_SQL = [
    *((function, "price") for function in names("Abs Ceil Floor Degrees Radians Sign Sqrt")),
    (f.Mod, "n", 7),
    (f.LPad, "name", 12, Value("ab")),
    (f.RPad, "name", 12, Value("ab")),
    (f.Repeat, "name", 2),
    (f.Reverse, "name"),
    *((function, "at") for function in names("ExtractWeek ExtractQuarter ExtractIsoYear")),
    *((function, "at") for function in names("TruncDate TruncTime TruncMonth TruncHour")),
]


def squared(number):
    return number**2


def xor(number):
    return number.bitxor(6)


def matches(text):
    return models.Case(models.When(models.lookups.IRegex(text, "^k.l"), then=1), default=0)


def own_template(number):
    return Func(number, template="LOG10(%(expressions)s + 1)", output_field=models.FloatField())


def nested(number, text):
    return f.Sqrt(f.Ln(number) + f.Length(f.LPad(f.MD5(text), 40)))


OTHERS = [
    (squared, "n"),
    (xor, "n"),
    (matches, "name"),
    (own_template, "n"),
    (nested, "n", "name"),
]


@pytest.fixture(
    autouse=True,
    params=[
        "embedded_server",
        pytest.param("rqlited_node", marks=pytest.mark.rqlited),
        pytest.param("rqlited_with_keys", marks=pytest.mark.rqlited),
    ],
)
def database(request):
    """The default database on a server without extensions, and Django's SQLite as `stock`."""
    url = empty_url(request, request.param)
    default = use("default", url)
    stock = SQLiteWrapper({**default.settings_dict, "NAME": ":memory:"}, "stock")
    connections["stock"] = stock
    for alias in BOTH:
        fill(alias)
    yield default
    del connections["stock"]
    stock.connection.close()
    use("default", ":memory:")


def fill(alias):
    make_tables(connections[alias], Owner, Sample)
    Owner.objects.using(alias).bulk_create([Owner(id=1, rank=4), Owner(id=2, rank=9)])
    samples = [Sample(id=key, owner_id=1 + key % 2, **row) for key, row in enumerate(ROWS, 1)]
    Sample.objects.using(alias).bulk_create(samples)


def rounded(value):
    """Hide the last digits of floats, on which SQLite's versions and Python disagree."""
    if isinstance(value, list | tuple):
        return [rounded(item) for item in value]
    if isinstance(value, float | Decimal):
        return float(f"{value:.12g}")
    return value


def assert_same(block, use_rows):
    """Compare `use_rows(queryset)` on a new connection with its result on SQLite."""
    connections["default"].close()
    results = []
    for alias in BOTH:
        with BLOCKS[block](alias):
            rows = Sample.objects.using(alias).order_by("id")
            rows.filter(id=1).update(data={"changed": True})  # later queries must see this
            results.append(rounded(use_rows(rows)))
    assert results[0] == results[1]


def in_queries_and_writes(rows, function, arguments):
    def call(value_of):
        return function(*(value_of(item) if type(item) is str else item for item in arguments))

    def stored():
        return list(rows.annotate(value=read_back).values_list("value", flat=True))

    of_columns = call(F)
    of_constants = call(lambda name: Value(ROWS[0][name]))
    annotated = rows.annotate(value=of_columns)
    read_back = f.Cast("result", annotated.query.annotations["value"].output_field)

    seen = [list(annotated.values_list("value", "data"))]
    seen.append(list(annotated.filter(value__gte=of_constants).values_list("id")))
    seen.append(list(rows.order_by(of_columns.desc(), "id").values_list("id")[:3]))

    seen += [rows.update(result=of_columns), stored()]
    seen += [rows.alias(value=of_columns).filter(value=of_constants).update(result=None), stored()]
    samples = list(rows.all())
    for sample in samples:
        sample.result = of_columns if sample.id % 2 else of_constants
    seen += [rows.bulk_update(samples, ["result"]), stored()]

    rows.create(id=9, result=of_constants)
    seen.append(stored())
    rows.filter(id=9).delete()
    return seen


@pytest.mark.parametrize("block", BLOCKS)
@pytest.mark.parametrize(
    "call", ON_CLIENT + IN_PLAIN_SQL + OTHERS, ids=lambda call: call[0].__name__
)
def test_function(call, block):
    function, *arguments = call
    assert_same(block, lambda rows: in_queries_and_writes(rows, function, arguments))


def test_table_has_all_math_functions_and_hashes():
    tested = {function for function, *_ in ON_CLIENT + IN_PLAIN_SQL}
    public = {function for _, function in inspect.getmembers(f, inspect.isclass)}
    math = {function for function in public if function.__module__.endswith(".math")}
    hashes = {function for function in public if function.__name__.startswith(("MD5", "SHA"))}
    assert (math | hashes) - tested == {f.Pi, f.Random, f.Round}


# The test passes one integer, so StringAgg is among the other uses.
AGGREGATES = sorted(set(aggregates.__all__) - {"Aggregate", "StringAgg"})


@pytest.mark.parametrize("block", BLOCKS)
@pytest.mark.parametrize("name", AGGREGATES)
def test_aggregate(name, block):
    whole = f.Cast(f.Ln("n") * 10, models.IntegerField())
    aggregate = getattr(aggregates, name)(F("owner_id") ** 2 if name == "AnyValue" else whole)

    def aggregated(rows):
        known = rows.filter(n__isnull=False).order_by()
        groups = known.values("owner").annotate(value=aggregate)
        of_owner = groups.filter(owner=models.OuterRef("id")).values("value")
        owners = Owner.objects.using(rows.db).order_by("id")
        return [
            known.filter(owner=2).aggregate(value=aggregate)["value"],
            list(groups.filter(value__gte=0).order_by("value", "owner").values_list("value")),
            owners.update(rank=f.Round(models.Subquery(of_owner))),
            list(owners.values_list("rank")),
        ]

    assert_same(block, aggregated)


class Joined(models.Aggregate):
    function = "GROUP_CONCAT"  # Django 5.2 has no StringAgg


def saved(rows):
    sample = rows.get(id=1)
    sample.n = F("n") ** 2
    sample.save()
    sample.refresh_from_db()
    return sample.n


def upserted(rows):
    samples = [Sample(id=key, x=f.Exp(key), name=f.SHA1(Value(str(key)))) for key in (1, 8)]
    rows.bulk_create(samples, update_conflicts=True, update_fields=["x"], unique_fields=["id"])
    return list(rows.values_list("x", "name"))


def validated(rows):
    return [Q(x__lt=f.Ln(limit)).check({"x": 1.0}, using=rows.db) for limit in (2, 3)]


def locked(rows):
    with transaction.atomic(rows.db):
        return list(rows.select_for_update().filter(x__lt=f.Ln("n") - 1).values_list("id"))


USES = {
    "saved": saved,
    "upserted": upserted,
    "validated": validated,
    "locked": locked,
    "joined": lambda rows: list(rows.filter(n__lt=F("owner__rank") ** 0.5 + 1).values_list("id")),
    "streamed": lambda rows: list(rows.values_list(f.Ln("n")).iterator(2)),
    "deleted": lambda rows: [rows.filter(x__lt=f.Ln("n")).delete()[0], rows.count()],
    "window": lambda rows: list(rows.values_list(models.Window(models.Sum(f.Ln("n"))))),
    "joined_text": lambda rows: rows.aggregate(text=Joined(f.MD5("name")))["text"],
    "pi": lambda rows: list(rows.values_list(f.Sin(f.Pi() * F("x")))),
    "random": lambda rows: rows.update(x=f.Power(f.Random(), 2)),
    "outside_domain": lambda rows: list(rows.values_list(f.Ln(-F("x")), f.ACos("n"))),
    "explained": lambda rows: "SCAN" in rows.filter(x__lt=f.Ln("n"), name__regex="a").explain(),
    "raw": lambda rows: list(
        rows.values_list(RawSQL("md5(LPAD(name, 9, %s)) || Floor (x) || name regexp 'a'", ["-"]))
    ),
    "raw_aggregate": lambda rows: [
        sample.spread
        for sample in rows.raw("SELECT 1 id, VAR_POP(x) spread FROM shop_sample WHERE x")
    ],
}


@pytest.mark.parametrize("block", BLOCKS)
@pytest.mark.parametrize("name", USES)
def test_use(name, block):
    assert_same(block, USES[name])


def test_hashes_of_numbers_and_bytes_are_as_in_the_test_database():
    hashes = [f.MD5(Value(value), output_field=models.TextField()) for value in (7, b"7")]
    assert Sample.objects.values_list(*hashes).first() == (_functions._sqlite_md5("7"),) * 2


def test_migration_computes_a_new_column(database):
    with database.schema_editor() as editor:
        editor.execute("ALTER TABLE shop_sample ADD COLUMN note")
        editor.execute("UPDATE shop_sample SET note = POWER(n, %s)", [2])
        Sample.objects.update(result=f.MD5(RawSQL("note", [])))

    found = Sample.objects.values_list(RawSQL("note", []), "result").get(id=1)
    assert found == (9.0, _functions._sqlite_md5("9.0"))


def test_all_registered_functions_are_known():
    with closing(sqlite3.connect(":memory:")) as plain:
        _functions.register(plain)
        added = plain.execute("SELECT name FROM pragma_function_list WHERE NOT builtin").fetchall()
        registered = {name.lower() for (name,) in added}
    with closing(sqlite3.connect(":memory:")) as plain:
        registered -= {name for (name,) in plain.execute("SELECT name FROM pragma_function_list")}

    assert "django_date_trunc" in registered
    assert client_functions.called_in("() ".join(registered) + "()") == registered


@pytest.mark.parametrize(
    "sql", ['SELECT "ln"(1), exp FROM log', "SELECT 'it''s ln(1)' -- ln(1)", "/* ln(1) */ my_ln(1)"]
)
def test_names_that_are_not_calls(sql):
    assert client_functions.called_in(sql) == set()
    assert client_functions.called_in(f"-- isn't\nSELECT Cos (1); {sql}") == {"cos"}


def test_repeated_sql_is_searched_once(monkeypatch):
    list(Sample.objects.filter(n=1))
    monkeypatch.setattr(client_functions, "_WORD", None)
    assert [sample.id for sample in Sample.objects.filter(n=2)] == [3]


def test_plain_read_is_hardly_dearer_after_a_function(database):
    read = partial(database.connection.execute, "SELECT n FROM shop_sample WHERE id = 1")
    read()
    before = calls_of(read)

    assert Sample.objects.filter(x__lt=f.Ln("n")).count() == 2
    read()
    assert calls_of(read) <= before + 15

    with transaction.atomic(), database.cursor() as cursor:
        cursor.execute("CREATE VIEW logs AS SELECT ln(id) FROM shop_sample WHERE id = 1")
        assert cursor.execute("SELECT * FROM logs").fetchall() == [(0.0,)]
    assert database.cursor().execute("SELECT * FROM logs").fetchall() == [(0.0,)]


def test_server_computes_the_functions_that_it_has(calls):
    with EmbeddedServer(None, Options(extensions=True)) as server:
        database = use("default", server.url)
        fill("default")
        rows = Sample.objects.filter(x__lt=f.Ln("n") ** 2, name__regex="K")
        rows.update(result=f.MD5("name"))

        assert rows.update(result=f.SHA1("name")) == 1
        assert len(calls[-1].requests) == 1
        assert database.connection._session.client is None
        database.close()


@pytest.mark.parametrize(
    "expression", [F("n") ** 2, f.Ln("n"), f.MD5("name"), own_template("n"), matches(F("name"))]
)
def test_definition_needs_the_extension(database, expression):
    Sample.objects.values_list(expression).first()  # the connection now has the function
    with (
        pytest.raises(NotSupportedError, match=r"definition needs .*-extensions-path"),
        database.schema_editor() as editor,
    ):
        editor.add_index(Sample, models.Index(expression, name="computed"))
