"""Raw SQL uses the adapters and converters that the application has registered with `sqlite3`."""

import datetime
import json
import sqlite3
import uuid
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from decimal import Decimal
from typing import Any
from unittest import mock

import numpy as np
import pytest
from django.db.utils import ConnectionHandler

import pyrqlite


@pytest.fixture(autouse=True)
def _registries_as_before() -> Iterator[None]:
    with (
        mock.patch.dict(sqlite3.adapters),
        mock.patch.dict(sqlite3.converters),
        mock.patch.dict(pyrqlite.types.adapters),
    ):
        yield


def use_registries(connection: Any) -> list[Any]:
    results = []
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE item (price cents(9), code, day date, sold bool)")
        insert = "INSERT INTO item VALUES (%s, %s, '2026-03-01', %s)"
        cursor.execute(insert, [Decimal("1.10"), uuid.UUID(int=1), True])
        cursor.executemany(insert, iter([[Decimal(2), np.int64(2), ""]]))

        for query, parameters in [
            ("SELECT *, price + 0 FROM item ORDER BY price", None),
            ("SELECT count(*) FROM item WHERE code = %(code)s", {"code": uuid.UUID(int=1)}),
            ('SELECT json_array(1) AS "ids [json]", \'\' AS "empty [json]"', None),
            ('SELECT \'2026-03-01\' AS "day [date]", 1 AS "n [unknown]"', None),
            ("SELECT 1 AS plain", None),
        ]:
            cursor.execute(query, parameters)
            results.append(([column[0] for column in cursor.description], cursor.fetchall()))
    return results


def test_as_on_sqlite(shop: Any) -> None:
    sqlite3.register_adapter(Decimal, lambda price: int(price * 100))
    sqlite3.register_adapter(uuid.UUID, lambda code: code.hex)
    sqlite3.register_adapter(bool, str)
    sqlite3.register_adapter(np.int64, int)
    sqlite3.register_converter("cents", lambda text: Decimal(int(text)) / 100)
    sqlite3.register_converter("json", json.loads)

    settings = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    oracle = ConnectionHandler({"default": settings})["default"]
    expected = use_registries(oracle)
    oracle.connection.close()
    assert use_registries(shop) == expected


def test_type_in_a_name_needs_no_registration(shop: Any) -> None:
    cursor = shop.cursor().execute("SELECT '2026-03-01' AS \"day [date]\"")
    assert cursor.description[0][0] == "day"
    assert cursor.fetchall() == [(datetime.date(2026, 3, 1),)]


def test_the_drivers_registry_comes_first(shop: Any) -> None:
    sqlite3.register_adapter(Decimal, float)
    assert shop.cursor().execute("SELECT %s", [Decimal("1.5")]).fetchall() == [(1.5,)]

    pyrqlite.register_adapter(Decimal, lambda price: int(price * 100))
    assert shop.cursor().execute("SELECT %s", [Decimal("1.5")]).fetchall() == [(150,)]


def test_pandas_changes_no_format(shop: Any) -> None:
    pandas = pytest.importorskip("pandas")
    with closing(sqlite3.connect(":memory:")) as file:
        pandas.DataFrame({"n": [1]}).to_sql("t", file)

    cursor = shop.cursor()
    assert cursor.execute("SELECT %s", [datetime.time(1, 2)]).fetchall() == [("01:02:00",)]
    # pandas' converter would raise, whereas Django's returns None.
    assert cursor.execute("SELECT 'soon' AS \"day [date]\"").fetchall() == [(None,)]


def test_the_applications_time_adapter_applies(shop: Any) -> None:
    sqlite3.register_adapter(datetime.time, lambda time: time.isoformat("microseconds"))
    cursor = shop.cursor().execute("SELECT %s", [datetime.time(1, 2)])
    assert cursor.fetchall() == [("01:02:00.000000",)]


def use_raw_connection(connection: Any) -> list[Any]:
    connection.ensure_connection()
    raw = connection.connection
    assert raw.execute("CREATE TABLE item (price cents, day date)").fetchall() == []
    raw.execute("INSERT INTO item VALUES (:price, '2026-03-01')", defaultdict(lambda: 5))
    raw.execute("INSERT INTO item VALUES (?, '2026-03-02')", [Decimal("1.10")])
    raw.cursor().executemany("INSERT INTO item VALUES (?, NULL)", [[Decimal(2)]])

    query = "SELECT *, price + 0 FROM item ORDER BY price"
    results = [raw.execute(query).fetchall()]
    raw.row_factory = sqlite3.Row
    raw.text_factory = bytes
    results += [dict(row) for row in raw.execute(query)]
    results.append(connection.cursor().execute(query).fetchone()["day"])
    return results


def test_raw_connection_as_on_sqlite(shop: Any) -> None:
    sqlite3.register_adapter(Decimal, lambda price: int(price * 100))
    settings = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    oracle = ConnectionHandler({"default": settings})["default"]
    expected = use_raw_connection(oracle)
    oracle.connection.close()
    assert use_raw_connection(shop) == expected


def test_default_converters(shop: Any) -> None:
    cursor = shop.cursor()
    cursor.execute("CREATE TABLE item (day date, sold bool, lost bool, n)")
    cursor.execute("INSERT INTO item VALUES ('2026-03-01', 1, '', 5)")
    assert cursor.execute("SELECT * FROM item").fetchall() == [
        (datetime.date(2026, 3, 1), True, None, 5)
    ]


def test_reused_cursor_forgets_its_converters(shop: Any) -> None:
    shop.ensure_connection()
    cursor = shop.connection.cursor()
    cursor.execute("CREATE TABLE item (n)")
    assert cursor.fetchmany(2) == []
    typed = "SELECT '2026-03-01' AS \"day [date]\""

    cursor.execute(typed)
    cursor.executemany("INSERT INTO item VALUES (?) RETURNING n", [[5]])
    assert cursor.description is None
    assert cursor.fetchall() == []

    cursor.execute(typed)
    assert list(cursor.stream("SELECT n FROM item")) == [(5,)]
    assert cursor.description[0][0] == "n"


def test_row_factory_without_converters(shop: Any) -> None:
    shop.ensure_connection()
    shop.connection.row_factory = sqlite3.Row

    assert shop.connection.execute("SELECT 5 AS n").fetchone()["n"] == 5
