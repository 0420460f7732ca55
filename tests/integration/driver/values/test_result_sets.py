"""A cursor forgets its further result sets when it runs another statement or is closed."""

from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import ProgrammingError


@pytest.fixture
def cursor(url):
    options = {"autocommit": True, "detect_types": pyrqlite.PARSE_COLNAMES}
    with closing(pyrqlite.connect(url, **options)) as connection:
        connection.execute("CREATE TABLE visit (day)")
        insert = 'INSERT INTO visit VALUES (?) RETURNING day AS "day [date]"'
        yield connection.executemany(insert, [["2024-05-06"], ["never"]], returning=True)


def test_next_statement(cursor):
    cursor.execute("SELECT 1")

    assert cursor.nextset() is None


def test_closed_cursor(cursor):
    cursor.close()

    with pytest.raises(ProgrammingError, match="closed cursor"):
        cursor.nextset()
    with pytest.raises(ProgrammingError, match="closed cursor"):
        next(cursor.results())


def test_failed_converter_does_not_leave_the_previous_rows(cursor):
    with pytest.raises(ValueError, match="never"):
        cursor.nextset()

    with pytest.raises(ProgrammingError, match="no results"):
        cursor.fetchall()
