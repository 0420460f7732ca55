"""After IN, the arrays of NumPy, pandas, Polars and Arrow give Python values, or are refused."""

import datetime
import enum
import sqlite3
from contextlib import closing
from unittest import mock

import numpy
import pandas
import polars
import pyarrow
import pytest

import pyrqlite
import pyrqlite.sqlite3

KEYS = [1, 2]
NAMES = ["ann", "bob"]
DAY = datetime.date(2026, 3, 1)
ARRAYS = [
    *((numpy.array(KEYS, dtype), KEYS) for dtype in ("int64", "uint8", "float32", "float64")),
    (numpy.array([True]), [1]),
    (numpy.array(NAMES), NAMES),
    (numpy.array([numpy.int64(1), "ann"], object), [1, "ann"]),
    (numpy.ma.array([1, 2], mask=[False, True]), [1]),
    (list(numpy.array(KEYS)), KEYS),
    (set(numpy.array(KEYS)), KEYS),
    (pandas.Series([1, 2, 2]).unique(), KEYS),
    (pandas.Series(KEYS, index=[7, 8]), KEYS),
    (pandas.Series(KEYS, dtype="Int64"), KEYS),
    (pandas.Series(KEYS, dtype="category").unique(), KEYS),
    (pandas.Series(KEYS, dtype="int64[pyarrow]").unique(), KEYS),
    (pandas.Index(NAMES), NAMES),
    (polars.Series(KEYS), KEYS),
    (polars.Series([DAY]), ["2026-03-01"]),
    (list(pyarrow.array(KEYS)), KEYS),
    (pyarrow.array([*NAMES, None]), NAMES),
    (pyarrow.array(NAMES).dictionary_encode(), NAMES),
    (pyarrow.chunked_array([[1], [2]]), KEYS),
    (pyarrow.array([DAY]), ["2026-03-01"]),
    (enum.IntEnum("Property", "color shape"), KEYS),
]
REFUSED = [
    numpy.array(1),
    numpy.array([[1], [2]]),
    list(numpy.array([[1], [2]])),
    numpy.array([DAY], "datetime64[ns]"),
    numpy.array([1], "timedelta64[ns]"),
    numpy.array([1], "clongdouble"),
    pandas.DataFrame({"id": KEYS}),
    pandas.Series([1, None], dtype="Int64"),
    polars.DataFrame({"id": KEYS}),
    polars.Series([[1], [2]]),
    pyarrow.array([[1], [2]]),
    pyarrow.array([{"id": 1}]),
    pyarrow.record_batch({"id": KEYS}),
    pyarrow.table({"id": KEYS}),
]


@pytest.fixture(params=[pyrqlite.connect, pyrqlite.sqlite3.connect], ids=["pyrqlite", "sqlite3"])
def connection(request, target):
    with closing(request.param(target, autocommit=True)) as opened:
        opened.execute("CREATE TABLE item (key)")
        keys = [*KEYS, 3, *NAMES, DAY.isoformat()]
        opened.executemany("INSERT INTO item VALUES (?)", zip(keys))
        yield opened


def found(connection, values):
    return [key for (key,) in connection.execute(t"SELECT key FROM item WHERE key IN {values}")]


@pytest.mark.filterwarnings("ignore:The default date adapter:DeprecationWarning")
@pytest.mark.parametrize("most_listed", [100, -1], ids=["placeholders", "json"])
def test_python_values(connection, monkeypatch, most_listed):
    monkeypatch.setattr("pyrqlite._sql.template._MAX_LISTED", most_listed)
    for values, expected in ARRAYS:
        assert found(connection, values) == expected, values


def test_numpy_bytes_keep_their_trailing_zeros(connection):
    connection.execute("INSERT INTO item VALUES (x'6100'), (x'61')")
    assert found(connection, [numpy.bytes_(b"a\0")]) == [b"a\0"]


def test_other_arrays_delete_nothing(connection):
    for values in REFUSED:
        with pytest.raises(pyrqlite.ProgrammingError):
            connection.execute(t"DELETE FROM item WHERE key NOT IN {values}")
    assert found(connection, KEYS) == KEYS


@pytest.mark.parametrize("module", [sqlite3, pyrqlite])
def test_adapter_of_the_application_applies(connection, module):
    with mock.patch.dict(sqlite3.adapters):
        module.register_adapter(numpy.datetime64, str)
        assert found(connection, numpy.array([DAY], "datetime64[D]")) == ["2026-03-01"]
