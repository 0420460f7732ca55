"""A time zone's DST rule starts at the last transition, even if that transition keeps the offset.

Such transitions occur in slim TZif files, which the `tzdata` package uses. Most Linux systems use
fat files.
"""

import datetime
import struct
import zoneinfo
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from django.db.backends.sqlite3 import _functions as python

from django_rqlite import temporal
from django_rqlite.temporal import Zones
from tests.integration.django.values import Evaluator

KEY = "Slim"


def seconds(year: int) -> int:
    return int(datetime.datetime(year, 1, 1, tzinfo=datetime.UTC).timestamp())


@pytest.fixture(autouse=True)
def slim_zone(tmp_path: Path) -> Iterator[None]:
    """A zone that changes from UTC to UTC+1 in 2000, and starts observing DST in 2010."""
    head = struct.Struct(">4sc15x6l")
    (tmp_path / KEY).write_bytes(
        head.pack(b"TZif", b"2", 0, 0, 0, 0, 1, 1)
        + bytes(7)
        + head.pack(b"TZif", b"2", 0, 0, 0, 2, 2, 8)
        + struct.pack(">2q2B", seconds(2000), seconds(2010), 1, 1)
        + struct.pack(">lBBlBB", 0, 0, 0, 3600, 0, 4)
        + b"UTC\0CET\0\nCET-1CEST,M3.5.0,M10.5.0/3\n"
    )
    before = zoneinfo.TZPATH
    zoneinfo.reset_tzpath([tmp_path, *before])
    yield
    zoneinfo.reset_tzpath(before)


@pytest.mark.parametrize(("year", "hour"), [(1999, 12), (2000, 13), (2009, 13), (2010, 14)])
def test_summer_time_does_not_begin_early(year: int, hour: int) -> None:
    noon = f"{year}-07-01 12:00:00"
    assert python._sqlite_datetime_extract("hour", noon, KEY, "UTC") == hour
    with closing(Evaluator()) as evaluator:
        assert evaluator.value(*temporal.extract("hour", "%s", (noon,), Zones(KEY, "UTC"))) == hour
