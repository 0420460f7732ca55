"""The SQL for Django's functions ends for every value, and grows linearly."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, date, datetime, timedelta
from typing import Any

import apsw
import pytest
from django.apps.registry import Apps
from django.db import models
from django.db.models import F
from django.db.models.functions import Coalesce
from django.test.utils import CaptureQueriesContext

from django_rqlite.functions import SUBQUERY_AGGREGATES, TEMPLATES, template_of
from tests.django.temporary_models import create, model

VALUES = [None, 0, 7, -7.5, 0.1, 1e300, 5e-324, float("inf"), "", "abc", "12abc", " 3 ", b"7"]
# The functions whose templates have a subquery, and their other arguments.
NESTABLE = {
    "MOD": ",7",
    "SQRT": "",
    "REVERSE": "",
    "CEILING": "",
    "FLOOR": "",
    "SIGN": "",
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


def sql_of(name: str, arguments: str) -> str:
    sql = template_of(name, ()) % {"expressions": arguments, "distinct": ""}
    return sql.replace("%%", "%")


def steps_of(sqlite: apsw.Connection, sql: str) -> int:
    steps = itertools.count()
    sqlite.set_progress_handler(lambda: next(steps) < 0, 100)
    sqlite.execute(sql).fetchall()
    return next(steps)


def test_mod_is_sqlites_for_any_operands(sqlite: apsw.Connection) -> None:
    sql = f"SELECT {sql_of('MOD', '?1,?2')}, mod(?1, ?2)"
    sqlite.set_progress_handler(lambda: True, 10_000_000)
    for operands in itertools.product(VALUES, repeat=2):
        found, expected = sqlite.execute(sql, operands, can_cache=False).get
        assert found == expected, operands


def test_other_loops_end(sqlite: apsw.Connection) -> None:
    looping = {name for name, group in TEMPLATES.items() if any(each.has_loop for each in group)}
    sqlite.set_progress_handler(lambda: True, 1_000_000)
    for name, value in itertools.product(looping - {"MOD"}, VALUES):
        sql = f"SELECT hex({sql_of(name, '?')})"
        assert sqlite.execute(sql, [value], can_cache=False).fetchall()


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
    create(shop, licence)
    issued = start - timedelta(400)

    changes: list[tuple[Any, date | None]] = [(None, None), (issued, issued), (F("issued"), issued)]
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
