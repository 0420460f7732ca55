"""Raw batches and scripts keep what came before an error, as with Django's SQLite backend."""

import sqlite3
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from typing import Any

import pytest
from django.db import IntegrityError, transaction

pytestmark = pytest.mark.main

INSERT = "INSERT INTO label VALUES (%s)"


@pytest.fixture
def cursor(shop: Any) -> Iterator[Any]:
    with shop.cursor() as cursor:
        cursor.execute("CREATE TABLE label (name UNIQUE)")
        yield cursor


def labels(cursor: Any) -> str:
    return "".join(name for (name,) in cursor.execute("SELECT name FROM label ORDER BY rowid"))


@pytest.mark.every_case
@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
def test_retry_with_the_same_iterator(cursor: Any, block: Any) -> None:
    rows = zip("abacd")
    with block():
        with suppress(IntegrityError):
            cursor.executemany(INSERT, rows)
        assert labels(cursor) == "ab"
        cursor.executemany(INSERT, rows)
    assert labels(cursor) == "abcd"


def test_generator_sees_its_rows(shop: Any, cursor: Any) -> None:
    cursor.executemany(INSERT, ([name] for name in "abac" if name not in labels(shop.cursor())))
    assert labels(cursor) == "abc"


def test_script(cursor: Any) -> None:
    with pytest.raises(sqlite3.OperationalError, match="duplicate column"):
        cursor.executescript("INSERT INTO label VALUES ('a'); ALTER TABLE label ADD name")
    assert labels(cursor) == "a"
