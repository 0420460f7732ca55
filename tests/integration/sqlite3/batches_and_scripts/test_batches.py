"""`executemany` uses its iterator, and keeps the rows before an error, as `sqlite3` does."""

import csv
import io
import sqlite3
import weakref
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from typing import Any

import pytest

import pyrqlite
import pyrqlite.sqlite3
from tests.support.meter import measure
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import Compare

INSERT = "INSERT INTO author (name) VALUES (?)"
NAMES = ["Bob", "Cy", "Ann", "Di", "Bob", "Ed"]


def rows_of(names: Iterable[str]) -> Iterator[tuple[str]]:
    return ((name,) for name in names)


def in_one_list(names: Iterable[str]) -> Iterator[list[str]]:
    row = [""]
    for row[0] in names:
        yield row


def insert_skipping_duplicates(database: Any, rows: Iterator[Any]) -> int:
    duplicates = 0
    while True:
        try:
            database.executemany(INSERT, rows)
        except sqlite3.IntegrityError:
            duplicates += 1
        else:
            return duplicates


def test_counters_include_the_kept_rows(compare: Compare) -> None:
    def program(database: Any) -> Any:
        before = database.total_changes
        with suppress(sqlite3.IntegrityError):
            database.executemany(INSERT, list(rows_of(NAMES)))
        return database.total_changes - before

    assert compare(program) == 2


@pytest.mark.parametrize("count", [300, 2500])
def test_large_batch(compare: Compare, count: int) -> None:
    names = [*map(str, range(count)), "Ann", "Zoe"]
    assert (
        compare(lambda database: database.executemany(INSERT, rows_of(names)))
        is sqlite3.IntegrityError
    )


def test_deferred_foreign_key(compare: Compare) -> None:
    def program(database: Any) -> None:
        database.execute("PRAGMA foreign_keys = ON")
        database.executemany("INSERT INTO book VALUES (?, 'x')", [(1,), (1,), (9,), (1,)])

    compare(program)


@pytest.mark.parametrize("bad", [(2**70,), ("\ud800",), (), (object(),)], ids=range(4))
def test_value_that_cannot_be_bound(compare: Compare, bad: Any) -> None:
    compare(lambda database: database.executemany(INSERT, [("Bob",), ("Cy",), bad, ("Di",)]))


def test_missing_table_begins_no_transaction(compare: Compare) -> None:
    compare(lambda database: database.executemany("INSERT INTO writer VALUES (?)", [[1], [2**70]]))


def test_invalid_search_term(compare: Compare) -> None:
    def program(database: Any) -> None:
        database.executescript("INSERT INTO search VALUES ('red'), ('green'), ('blue')")
        database.executemany(
            "DELETE FROM search WHERE search MATCH ?", [["red"], ["a AND"], ["blue"]]
        )

    assert compare(program) is sqlite3.OperationalError


def test_own_interface_stays_atomic(connection: Any, server: RunningServer) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as own:
        with pytest.raises(pyrqlite.IntegrityError):
            own.executemany(INSERT, rows_of(NAMES))
        assert own.execute("SELECT name FROM author").fetchall() == [("Ann",)]


@pytest.mark.every_case
@pytest.mark.parametrize("bad", ["'Ann'", "json('{')"])
def test_trace_ends_at_the_failed_row(compare: Compare, bad: str) -> None:
    def program(database: Any) -> Any:
        journal: list[str] = []
        database.set_trace_callback(journal.append)
        with suppress(sqlite3.DatabaseError):
            insert = f"INSERT INTO author (name) VALUES (coalesce(?, {bad}))"
            database.executemany(insert, [["Bob"], [None], ["Cy"]])
        with suppress(sqlite3.DatabaseError):
            database.executescript(f"INSERT INTO author (name) VALUES ({bad});DELETE FROM author;")
        database.set_trace_callback(None)
        return journal

    compare(program)


class TestRetry:
    @pytest.mark.every_case
    @pytest.mark.parametrize("iterate", [rows_of, in_one_list, zip])
    def test_gets_the_rows_after_the_duplicate(
        self, compare: Compare, iterate: Callable[..., Iterator[Any]]
    ) -> None:
        assert compare(lambda database: insert_skipping_duplicates(database, iterate(NAMES))) == 2

    def test_gets_all_rows_after_a_missing_table(self, compare: Compare) -> None:
        def program(database: Any) -> Any:
            rows = rows_of(map(str, range(100)))
            with suppress(sqlite3.OperationalError):
                database.executemany("INSERT INTO writer VALUES (?)", rows)
            return database.executemany(INSERT, rows).rowcount

        assert compare(program) == 100

    @pytest.mark.every_case
    @pytest.mark.parametrize("names", ['["Ed"]', "[]"])
    @pytest.mark.parametrize("is_own", [False, True])
    def test_cursor_with_a_new_query_gives_only_its_rows(
        self, compare: Compare, names: str, is_own: bool
    ) -> None:
        def program(database: Any) -> None:
            with closing(sqlite3.connect(":memory:")) as other:
                source = (database if is_own else other).cursor()
                query = "SELECT value FROM json_each(?)"
                insert_skipping_duplicates(database, source.execute(query, ['["Ann", "Bob"]']))
                with suppress(sqlite3.IntegrityError):
                    database.executemany(INSERT, source.execute(query, ['["Ann", "Cy"]']))
                database.executemany(INSERT, source.execute(query, [names]))

        compare(program)

    def test_rewound_file_gives_each_row_once(self, compare: Compare) -> None:
        def program(database: Any) -> Any:
            file = io.StringIO("Bob\nCy\n")
            reader = csv.reader(file)
            with suppress(sqlite3.OperationalError):
                database.executemany("INSERT INTO writer VALUES (?)", reader)
            file.seek(0)
            return database.executemany("INSERT INTO log VALUES (?)", reader).rowcount

        assert compare(program) == 2

    def test_meets_the_error_of_the_iterator(self, compare: Compare) -> None:
        def program(database: Any) -> None:
            insert_skipping_duplicates(database, ((int(text),) for text in "11234x5"))

        assert compare(program) is ValueError

    def test_gets_the_values_of_mappings(self, compare: Compare) -> None:
        def program(database: Any) -> None:
            rows = (defaultdict(lambda: "!", name=name, other=1) for name in NAMES[1:4])
            insert = "INSERT INTO author (name) VALUES (coalesce(@name, :name, :end))"
            with suppress(sqlite3.IntegrityError):
                database.executemany(insert, rows)
            database.executemany("INSERT INTO log VALUES (:end || :name)", rows)

        compare(program)

    def test_keeps_no_unused_value_of_a_mapping(self, connection: Any) -> None:
        pages: weakref.WeakSet[Any] = weakref.WeakSet()

        def rows() -> Iterator[Any]:
            for number in range(10):
                page = io.StringIO()
                pages.add(page)
                yield {"count": len(pages), "number": number, "page": page}

        connection.executemany("INSERT INTO log VALUES (:count)", rows())
        assert connection.execute("SELECT max(what) <= 3 FROM log").fetchall() == [(1,)]

    @pytest.mark.parametrize("iterate", [rows_of, lambda names: iter(list(zip(names)))])
    def test_sends_a_linear_amount(self, connection: Any, iterate: Any) -> None:
        def cost(count: int) -> int:
            connection.executescript("DELETE FROM author")
            names = [
                f"{number // 2 if number % 100 < 2 else -number:0200}" for number in range(count)
            ]
            return measure(lambda: insert_skipping_duplicates(connection, iterate(names))).bytes

        assert cost(1200) < 6 * cost(300)

    @pytest.mark.every_case
    @pytest.mark.parametrize("iterate", [rows_of, lambda names: iter(list(zip(names)))])
    def test_is_refused_after_a_rollback(self, connection: Any, iterate: Any) -> None:
        rows = iterate(NAMES)
        connection.execute("BEGIN")
        with pytest.raises(sqlite3.IntegrityError):
            connection.executemany("INSERT OR ROLLBACK INTO author (name) VALUES (?)", rows)
        with pytest.raises(sqlite3.ProgrammingError, match="pass a new iterator"):
            connection.executemany(INSERT, rows)


class TestGenerator:
    @pytest.mark.every_case
    @pytest.mark.parametrize("table", ["book", "log", "history", "recent"])
    def test_sees_its_rows(self, compare: Compare, table: str) -> None:
        def program(database: Any) -> None:
            database.execute("CREATE TEMP VIEW recent AS SELECT * FROM book")
            rows = (database.execute(f"SELECT count(*) FROM {table}").fetchone() for _ in range(3))
            database.executemany("INSERT INTO book VALUES (1, ?)", rows)

        compare(program)

    def test_sees_its_rows_in_total_changes(self, compare: Compare) -> None:
        def program(database: Any) -> None:
            before = database.total_changes
            database.executemany(INSERT, ([database.total_changes - before] for _ in range(3)))

        compare(program)

    def test_other_connection_sees_its_rows(self, connection: Any, server: RunningServer) -> None:
        with closing(pyrqlite.connect(server.url, autocommit=True)) as other:
            rows = (other.execute("SELECT count(*) FROM log").fetchone() for _ in range(3))
            connection.executemany("INSERT INTO log VALUES (?)", rows)

        counts = [count for (count,) in connection.execute("SELECT * FROM log")]
        assert counts == ([0, 0, 0] if connection.in_transaction else [0, 1, 2])

    def test_lookups_in_other_tables_take_no_entry(self, connection: Any) -> None:
        connection.execute("CREATE TEMP TABLE draft AS SELECT 'Emma' AS title")
        connection.execute("BEGIN")
        connection.commit()

        def rows() -> Iterator[Any]:
            for _ in range(5):
                [author] = connection.execute("SELECT id FROM author").fetchone()
                yield author, connection.execute("SELECT title FROM draft").fetchone()[0]

        insert = "INSERT INTO book VALUES (?, ?)"
        with_list = measure(lambda: connection.executemany(insert, list(rows()))).entries
        assert measure(lambda: connection.executemany(insert, rows())).entries <= with_list

    def test_does_not_get_the_error_of_its_last_row(self, compare: Compare) -> None:
        def program(database: Any) -> int:
            def rows() -> Iterator[Any]:
                for name in NAMES:
                    database.execute("SELECT count(*) FROM author")
                    yield (name,)

            return insert_skipping_duplicates(database, rows())

        assert compare(program) == 2

    def test_writes_nothing_after_a_failed_row(self, compare: Compare) -> None:
        def program(database: Any) -> None:
            def rows() -> Iterator[Any]:
                for name in NAMES:
                    with suppress(sqlite3.Error):
                        database.execute("INSERT INTO log VALUES (?)", [name])
                    yield (name,)

            database.executemany(INSERT, rows())

        assert compare(program) is sqlite3.IntegrityError

    @pytest.mark.every_case
    @pytest.mark.parametrize("method", ["commit", "rollback"])
    @pytest.mark.parametrize("before", ["Bob", "Di"])
    def test_ends_the_transaction(self, compare: Compare, method: str, before: str) -> None:
        def program(database: Any) -> None:
            def rows() -> Iterator[Any]:
                for name in "Bob", "Cy", "Di", "Ed":
                    if name == before:
                        getattr(database, method)()
                    yield (name,)

            database.executemany(INSERT, rows())

        compare(program)
