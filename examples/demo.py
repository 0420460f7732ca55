"""Load the Unicode character database, and ask it questions: python demo.py [URL]

Python has the same data in `unicodedata`, so each answer is checked. Without a URL the embedded server is used.
"""

from __future__ import annotations

import io
import sys
import time
import unicodedata
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any, NamedTuple

import pyrqlite

TABLE = "pyrqlite_demo"
ROWS_AT_ONCE = 10_000


class CodePoint(NamedTuple):
    code: int
    name: str
    category: str
    value: float | None
    utf8: bytes


def code_points() -> Iterator[CodePoint]:
    for code in range(sys.maxunicode + 1):
        character = chr(code)
        category = unicodedata.category(character)
        if category not in ("Cn", "Cs"):  # not assigned, or half of a pair in UTF-16
            name, value = unicodedata.name(character, ""), unicodedata.numeric(character, None)
            yield CodePoint(code, name, category, value, character.encode())


Rows = list[tuple[Any, ...]]


class Question(NamedTuple):
    """A question as SQL with parameters, and the answer that Python gives."""

    title: str
    sql: str
    parameters: tuple[object, ...]
    answer: Callable[[list[CodePoint]], Rows]


def largest_categories(points: list[CodePoint]) -> Rows:
    counts = Counter(point.category for point in points)
    return sorted(counts.items(), key=lambda pair: (-pair[1], pair[0]))[:3]


QUESTIONS = [
    Question(
        "the largest categories",
        f"SELECT category, count(*) AS n FROM {TABLE} GROUP BY category ORDER BY n DESC, category LIMIT ?",
        (3,),
        largest_categories,
    ),
    Question(
        "cats with a face",
        f"SELECT char(code) FROM {TABLE} WHERE name LIKE ? ORDER BY code",
        ("%CAT FACE%",),
        lambda points: [(chr(point.code),) for point in points if "CAT FACE" in point.name],
    ),
    Question(
        "the longest name",
        f"SELECT name FROM {TABLE} ORDER BY length(name) DESC, code LIMIT 1",
        (),
        lambda points: [(max(points, key=lambda point: len(point.name)).name,)],
    ),
    Question(
        "the sum of all Roman numerals",
        f"SELECT sum(value) FROM {TABLE} WHERE name LIKE ?",
        ("ROMAN NUMERAL %",),
        lambda points: [
            (sum(point.value or 0 for point in points if point.name.startswith("ROMAN NUMERAL ")),)
        ],
    ),
    Question(
        "whose bytes are E2 82 AC",
        f"SELECT name FROM {TABLE} WHERE utf8 = ?",
        (b"\xe2\x82\xac",),
        lambda points: [(unicodedata.name("€"),)],
    ),
    Question(
        "thirds and sevenths",
        f"SELECT char(code), value FROM {TABLE} WHERE value IN (?, ?) ORDER BY code",
        (1 / 3, 1 / 7),
        lambda points: [(chr(p.code), p.value) for p in points if p.value in (1 / 3, 1 / 7)],
    ),
]


def main(target: str = ":memory:") -> None:
    points = list(code_points())
    with closing(pyrqlite.connect(target, autocommit=True)) as connection:
        connection.execute(f"DROP TABLE IF EXISTS {TABLE}")
        connection.execute(
            f"CREATE TABLE {TABLE} (code INTEGER PRIMARY KEY, name TEXT, category TEXT, value REAL, utf8 BLOB)"
        )
        try:
            with timed(f"{len(points):,} rows written"):
                load(connection, points)
            with timed(f"{len(QUESTIONS)} questions answered"):
                ask(connection, points)
            with timed(f"{len(points):,} rows read"):
                rows = connection.execute(f"SELECT * FROM {TABLE} ORDER BY code").fetchall()
            check("all rows", rows, points)
        finally:
            connection.execute(f"DROP TABLE {TABLE}")


def load(connection: pyrqlite.Connection, points: list[CodePoint]) -> None:
    for start in range(0, len(points), ROWS_AT_ONCE):
        # One request for each slice, applied whole or not at all.
        rows = points[start : start + ROWS_AT_ONCE]
        connection.executemany(f"INSERT INTO {TABLE} VALUES (?, ?, ?, ?, ?)", rows)


def ask(connection: pyrqlite.Connection, points: list[CodePoint]) -> None:
    for question in QUESTIONS:
        rows = connection.execute(question.sql, question.parameters).fetchall()
        check(question.title, rows, question.answer(points))
        print(f"  {question.title}: {', '.join(' '.join(map(str, row)) for row in rows)}")


def check(title: str, rows: Rows, expected: Rows | list[CodePoint]) -> None:
    if rows != expected:
        sys.exit(f"{title}: the database gives another answer than Python")


@contextmanager
def timed(what: str) -> Iterator[None]:
    began = time.perf_counter()
    yield
    print(f"{what} in {time.perf_counter() - began:.2f} s")


if __name__ == "__main__":
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # a pipe on Windows lacks most characters
    with suppress(KeyboardInterrupt):
        main(*sys.argv[1:])
