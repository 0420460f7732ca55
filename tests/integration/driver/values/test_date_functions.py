"""The client evaluates a date function only if rqlited would return the same result."""

import calendar
from contextlib import closing
from random import Random
from typing import Any

import apsw
import pytest

import pyrqlite
from pyrqlite._plan.sandboxing.supported_sql import is_supported_call

FUNCTIONS = ["date", "time", "datetime", "julianday", "unixepoch", "timediff", *["strftime"] * 4]
YEARS = ["-0100", "-0004", "0000", "0001", "0300", "1900", "1969", "2000", "2023", "2024", "9999"]
TIMES = ["00:00", "12:24:30", "23:59:59", "23:59:59.999", "24:00", "24:30:01", "09:05:01.123456"]
NUMBERS = [0, -1, -0.5, 1721000, 2460000.5, 1700000000, 1700000000.9996, 1700000000000]
MODIFIERS = [
    *("+1 day", "-1 month", "+1 month", "+1 year", "+1.5 months", "-0.5 days", "+24 hours"),
    *("-90 minutes", "+0.001 seconds", "+02:30", "-24:00", "+0001-02-03", "-0000-01-00 12:00"),
    *("start of day", "start of month", "start of year", "weekday 0", "weekday 6", "-2030 years"),
    *("unixepoch", "julianday", "auto", "subsec", "ceiling", "floor"),
]


def random_time(random: Random) -> Any:
    pick = random.choice
    day = f"{pick(YEARS)}-{random.randint(1, 12):02}-{pick([1, 15, 28, 29, 30, 31]):02}"
    time = pick(TIMES) + pick(["", "", "", "Z", "+02:00", "-09:30"])
    return pick([day, time, f"{day} {time}", f"{day}T{time}", pick(NUMBERS)])


def random_call(random: Random) -> tuple[str, list[Any]]:
    name = random.choice(FUNCTIONS)
    if name == "timediff":
        return name, [random_time(random), random_time(random)]
    template = ["%" + random.choice("defFGgHIjJklmMpPRsSTuUVwWY")] if name == "strftime" else []
    return name, [*template, random_time(random), *random.sample(MODIFIERS, random.randrange(3))]


@pytest.mark.slow
@pytest.mark.rqlited
def test_supported_calls_match_rqlited(rqlited_node: Any) -> None:
    random, supported, different = Random(0), 0, []
    with (
        closing(apsw.Connection("")) as client,
        closing(pyrqlite.connect(rqlited_node.url, autocommit=True)) as server,
    ):
        for _ in range(600):
            calls = [random_call(random) for _ in range(100)]
            columns = (f"{name}({', '.join(map(repr, values))})" for name, values in calls)
            sql = f"SELECT {', '.join(columns)}"
            [row] = server.execute(sql).fetchall()
            for call, local, remote in zip(calls, client.execute(sql).get, row, strict=True):
                if is_supported_call(*call, local):
                    supported += 1
                    if local != remote:
                        different.append((call, local, remote))
    assert not different
    assert supported > 30_000


def test_february_29_is_local_in_leap_years() -> None:
    for year in range(1601, 2400):
        day = f"{year}-02-29"
        is_supported = is_supported_call("strftime", ["%F", f"{day} 12:24:24"], day)
        assert is_supported == calendar.isleap(year)


@pytest.mark.parametrize("argument", ["?1", "read_at", "'2026-01-01 24:00'"])
def test_commit_stores_the_date_that_was_read(fk_server: str, argument: str) -> None:
    query, values = "SELECT day FROM meter WHERE id = 1", ("2026-01-01 24:00",)
    with closing(pyrqlite.connect(fk_server)) as connection:
        connection.execute("CREATE TABLE meter (id INTEGER PRIMARY KEY, read_at TEXT, day TEXT)")
        connection.execute("INSERT INTO meter VALUES (1, ?, NULL)", values)
        connection.commit()
        update = f"UPDATE meter SET day = date({argument}) WHERE id = 1 AND read_at = ?1"
        connection.execute(update, values)
        seen = connection.execute(query).fetchall()
        connection.commit()
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as connection:
        assert connection.execute(query).fetchall() == seen


def test_floor_is_computed_by_the_server() -> None:
    """SQLite 3.53 goes back to February, and 3.55 stays in March."""
    arguments = ["2027-01-31", "+1 month", "weekday 3"]
    assert is_supported_call("date", arguments, "2027-03-03")
    assert not is_supported_call("date", [*arguments, "floor"], "2027-03-03")
