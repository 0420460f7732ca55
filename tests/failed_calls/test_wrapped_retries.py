"""A retry with a new iterator over the same source gets a file's rows, or raises."""

from __future__ import annotations

import csv
import io
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import chain, count, islice
from typing import Any

import pytest

from tests.support.sqlite3_comparison import Compare

pytestmark = [
    pytest.mark.every_case,
    pytest.mark.parametrize("connection", [None], indirect=True),
]

INSERT = "INSERT INTO author (name) VALUES (?)"
LINES = "Bob\nAnn\nCy\nDi\nEd\n"

Wrapper = Callable[[Iterator[Any]], Iterator[Any]]


def in_closure(source: Iterator[Any]) -> Iterator[Any]:
    def rows() -> Iterator[Any]:
        yield from source

    return rows()


WRAPPERS: dict[str, Wrapper] = {
    "expression": lambda source: (row for row in source),
    "closure": in_closure,
    "map": lambda source: map(tuple, source),
    "slice": lambda source: islice(source, 3),
    "chunk": lambda source: chain([], islice(source, 3)),
}


@pytest.mark.parametrize("name", WRAPPERS)
def test_retry_that_would_miss_rows_raises(connection: Any, name: str) -> None:
    reader = csv.reader(io.StringIO(LINES))
    with pytest.raises(sqlite3.IntegrityError):
        connection.executemany(INSERT, WRAPPERS[name](reader))
    connection.executemany("INSERT INTO log VALUES (?)", zip(["duplicate"]))

    with pytest.raises(sqlite3.ProgrammingError, match="rows would be missing"):
        connection.executemany(INSERT, WRAPPERS[name](reader))


def test_iterator_of_a_list_stops_after_the_failed_row(compare: Compare) -> None:
    def program(database: Any) -> Any:
        rows = iter(list(zip(LINES.split())))
        with suppress(sqlite3.IntegrityError):
            database.executemany(INSERT, rows)
        skipped = next(rows)
        database.executemany(INSERT, rows)
        return skipped, list(rows)

    assert compare(program) == (("Cy",), [])


def test_rewound_file_is_a_new_source(compare: Compare) -> None:
    def program(database: Any) -> None:
        file = io.StringIO(LINES)
        with suppress(sqlite3.IntegrityError):
            database.executemany(INSERT, islice(csv.reader(file), 1, None))
        file.seek(0)
        database.executemany(INSERT, islice(csv.reader(file), 2, None))

    compare(program)


@pytest.mark.parametrize("new_keys", [lambda: count(10), lambda: (key for key in count(10))])
def test_shared_counter_is_no_source(connection: Any, new_keys: Any) -> None:
    keys = new_keys()
    for names in ["Ann", "Bob"], [], ["Ann", "Cy"], ["Di"], []:
        with suppress(sqlite3.IntegrityError):
            rows = zip(keys, names, strict=False)
            connection.executemany("INSERT INTO author VALUES (?, ?)", rows)
    assert connection.execute("SELECT max(name) FROM author").fetchall() == [("Di",)]
