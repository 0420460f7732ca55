"""The SQL for Django's functions ends for every value, and grows linearly."""

import itertools
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, date, datetime, timedelta
from typing import Any

import apsw
import pytest
from django.apps.registry import Apps
from django.db import models
from django.db.models import F, Value
from django.db.models.functions import Coalesce
from django.test.utils import CaptureQueriesContext

from django_rqlite.functions import SUBQUERY_AGGREGATES, template_of
from tests.integration.django.migrating import model
from tests.support.django_project.databases import make_tables

EXTREMES = [1e300, 5e-324, float("inf")]  # the templates without a loop may refuse these
VALUES = [None, 0, 7, -7.5, 0.1, *EXTREMES, "", "abc", "12abc", " 3 ", "1.5", b"7"]
# The functions whose templates have a subquery, and their other arguments.
NESTABLE = {
    "MOD": ",7",
    "SQRT": "",
    "REVERSE": "",
    "CEILING": "",
    "FLOOR": "",
    "SIGN": "",
    "DEGREES": "",
    "BITXOR": ",7",
    "REPEAT": ",2",
    "LPAD": ",9,'x'",
    "RPAD": ",9,'x'",
}


@pytest.fixture
def sqlite() -> Iterator[apsw.Connection]:
    with closing(apsw.Connection(":memory:")) as connection:
        connection.execute("CREATE TABLE item (x)")
        yield connection


def sql_of(name: str, arguments: str, *, loops: bool = True) -> str:
    sql = template_of(name, (), loops=loops) % {"expressions": arguments, "distinct": ""}
    return sql.replace("%%", "%")


def steps_of(sqlite: apsw.Connection, sql: str) -> int:
    steps = itertools.count()
    sqlite.set_progress_handler(lambda: next(steps) < 0, 100)
    sqlite.execute(sql).fetchall()
    return next(steps)


@pytest.mark.every_case
@pytest.mark.parametrize("loops", [True, False])
@pytest.mark.parametrize("name", ["MOD", "SQRT", "CEILING", "FLOOR", "DEGREES", "RADIANS", "SIGN"])
def test_math_is_sqlites_for_any_operands(sqlite: apsw.Connection, name: str, loops: bool) -> None:
    marks = ["?1", "?2"] if name == "MOD" else ["?1"]
    arguments = ",".join(marks)
    sql = f"SELECT {sql_of(name, arguments, loops=loops)}, {name}({arguments})"
    values = [value for value in VALUES if loops or value not in EXTREMES]
    steps = itertools.count()
    sqlite.set_progress_handler(lambda: next(steps) > 100, 100_000)
    for operands in itertools.product(values, repeat=len(marks)):
        found, expected = sqlite.execute(sql, operands).get
        assert found == expected, operands


def test_reverse_splits_long_text(sqlite: apsw.Connection) -> None:
    """SQLite's substr() takes time in proportion to its text."""
    lengths = []

    def substr(text: str, start: int, count: int) -> str:
        lengths.append(len(text))
        return text[start - (start > 0) :][:count] if -start <= len(text) else ""

    text = "".join(map(chr, range(200, 2203)))
    query = f"SELECT {sql_of('REVERSE', '?')}"
    assert sqlite.execute(query, [text]).get == text[::-1]

    sqlite.create_scalar_function("substr", substr, 3)
    assert sqlite.execute(query, [text]).get == text[::-1]
    assert sum(lengths) < 50 * len(text)


@pytest.mark.every_case
@pytest.mark.parametrize("name", NESTABLE)
def test_nested_calls_add_up(sqlite: apsw.Connection, name: str) -> None:
    sizes = []
    sql = "x"
    for _ in range(3):
        sql = sql_of(name, sql + NESTABLE[name])
        sizes.append(len(sqlite.execute(f"EXPLAIN SELECT {sql} FROM item").fetchall()))
    assert sizes[2] <= 3 * sizes[0]


@pytest.mark.every_case
@pytest.mark.parametrize("name", sorted(SUBQUERY_AGGREGATES))
def test_aggregates_are_linear(sqlite: apsw.Connection, name: str) -> None:
    sqlite.executemany("INSERT INTO item VALUES (?)", [(n,) for n in range(400)])
    query = f"SELECT {sql_of(name, 'x')} FROM item WHERE x < "
    assert steps_of(sqlite, f"{query} 400") < 5 * steps_of(sqlite, f"{query} 100")


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("field", "start"),
    [
        (models.DateTimeField, datetime(2030, 1, 31, 23, 59, 59, 999_999, UTC)),
        (models.DateField, date(2030, 1, 31)),
    ],
)
def test_bulk_update_adds_durations_once(shop: Any, field: Any, start: date) -> None:
    term = models.DurationField(default=timedelta(30))
    licence = model(Apps(), "Licence", issued=field(), expires=field(null=True), term=term)
    make_tables(shop, licence)
    issued = start - timedelta(400)

    changes: list[tuple[Any, date | None]] = [(None, None), (issued, issued), (F("issued"), issued)]
    changes += [
        (F("expires") + Value(None, models.DurationField()), None),
        (Value(issued) + F("term"), issued + timedelta(30)),
    ]
    for n in range(-10, 10):
        duration = timedelta(days=n, hours=n, microseconds=n)
        changes += [
            (F("expires") + duration, start + duration),
            (F("expires") - duration, start - duration),
            (duration + F("issued"), issued + duration),
            (F("issued") + F("term"), issued + timedelta(30)),
            (Coalesce("expires", "issued") + duration, start + duration),
        ]
    licence.objects.bulk_create(
        licence(id=key, issued=issued, expires=start) for key in range(len(changes))
    )

    rows = [licence(id=key, expires=change) for key, (change, _) in enumerate(changes)]
    with CaptureQueriesContext(shop) as queries:
        licence.objects.bulk_update(rows, ["expires"])

    found = licence.objects.order_by("id").values_list("expires", flat=True)
    assert list(found) == [expected for _, expected in changes]
    assert sum(len(query["sql"]) for query in queries) < 200 * len(rows)


def test_a_case_that_returns_bytes_is_left_as_it_is(shop: Any) -> None:
    record = model(Apps(), "Record", day=models.DateField(), data=models.BinaryField(null=True))
    make_tables(shop, record)
    record.objects.create(id=9, day=date(2030, 1, 31))
    branches = [models.When(id=n, then=F("day") + timedelta(n)) for n in range(3)]

    record.objects.update(
        data=models.Case(*branches, default=Value(b"kept"), output_field=models.BinaryField())
    )

    assert record.objects.get().data == b"kept"
