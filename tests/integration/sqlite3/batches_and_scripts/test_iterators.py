"""The iterator of a batch may use the database, and keeps its position after an error."""

import asyncio
import sqlite3
import threading
import weakref
from contextlib import closing, nullcontext, suppress
from contextvars import copy_context

import pytest

import pyrqlite
import pyrqlite.aio
from pyrqlite.hooks import sqlite3_hooks
from tests.support.clients import query
from tests.support.meter import count_requests, measure
from tests.support.proxy import APPLY, SECONDS, Proxy, drop_response

pytestmark = pytest.mark.parametrize("connection", [None], indirect=True)

INSERT = "INSERT INTO author (name) VALUES (?)"
NAMES = "SELECT name FROM author ORDER BY id"
COUNT = "SELECT count(*) FROM log"
LOG = "INSERT INTO log VALUES (?)"


def open_like_django(url, **options):
    connection = pyrqlite.connect(url, autocommit=True, **options)
    sqlite3_hooks.keep_earlier_work(connection)
    return closing(connection)


@pytest.fixture
def own(connection, server):
    """A connection of the driver's own interface that keeps the rows before an error."""
    with open_like_django(server.url) as opened:
        yield opened


class TestQueries:
    @pytest.mark.parametrize(
        ("write", "read"),
        [
            ("INSERT INTO search VALUES (?)", "SELECT count(*) FROM search_content"),
            ("INSERT INTO search VALUES (?)", "SELECT count(*) FROM words"),
            ("INSERT INTO scratch.item VALUES (?)", "SELECT count(*) FROM audit"),
        ],
        ids=["shadow table", "virtual table", "trigger in an attached file"],
    )
    def test_see_the_rows_through_another_table(self, compare, write, read):
        def program(database):
            database.executescript("""
                CREATE VIRTUAL TABLE words USING fts5vocab(search, row);
                ATTACH ':memory:' AS scratch;
                CREATE TABLE scratch.item (a);
                CREATE TABLE scratch.audit (a);
                CREATE TRIGGER scratch.audited AFTER INSERT ON item BEGIN
                    INSERT INTO audit VALUES (new.a);
                END;
            """)
            counts = []

            def rows():
                for word in "red", "green", "blue":
                    counts.extend(database.execute(read).fetchone())
                    yield (word,)

            database.executemany(write, rows())
            return counts

        assert compare(program) == [0, 1, 2]

    def test_do_not_hide_a_syntax_error(self, compare):
        def program(database):
            rows = (database.execute(COUNT).fetchone() for _ in range(3))
            database.executemany("INSERT INTO log VALUE (?)", rows)

        assert compare(program) is sqlite3.OperationalError

    def test_return_nothing_after_a_failed_row(self, compare):
        def program(database):
            results = []

            def rows():
                yield from [("Bob",), ("Ann",), ("Cy",)]
                for _ in range(2):
                    with suppress(sqlite3.IntegrityError):
                        results.append(database.execute(NAMES).fetchall())

            with pytest.raises(sqlite3.IntegrityError):
                database.executemany(INSERT, rows())
            return results

        assert compare(program) == []

    @pytest.mark.parametrize(
        "call",
        [
            lambda own: own.executemany(LOG, own.execute("VALUES ('next')").fetchall()),
            lambda own: own.executescript("INSERT INTO log VALUES ('next')"),
            lambda own: list(own.cursor().stream("INSERT INTO log VALUES ('next') RETURNING 1")),
        ],
        ids=["executemany", "executescript", "stream"],
    )
    def test_other_calls_follow_the_earlier_rows(self, own, call):
        def rows():
            yield ("first",)
            call(own)
            yield ("last",)

        own.executemany(LOG, rows())

        assert query(own, "SELECT * FROM log ORDER BY rowid") == [("first",), ("next",), ("last",)]

    def test_of_another_database_do_not_split_the_batch(self, own):
        own.execute(LOG, [0])
        with closing(pyrqlite.connect(":memory:", autocommit=True)) as other:
            other.execute("CREATE TABLE log (what)")
            rows = (other.execute(COUNT).fetchone() for _ in range(3))

            assert measure(lambda: own.executemany(LOG, rows)).entries == 1

    def test_of_another_thread_do_not_write_the_rows(self, own, server):
        counts = []

        def rows():
            yield (1,)
            # As with `asyncio.to_thread`, the thread inherits the context variables.
            thread = threading.Thread(
                target=lambda: counts.extend(query(other, COUNT)), context=copy_context()
            )
            thread.start()
            thread.join(SECONDS)

        with closing(pyrqlite.connect(server.url, autocommit=True)) as other:
            own.executemany(LOG, rows())

        assert counts + query(own, COUNT) == [(0,), (1,)]

    def test_can_feed_an_asyncio_batch(self, own, server):
        async def main():
            async with pyrqlite.aio.connect(server.url, autocommit=True) as awaited:
                sqlite3_hooks.use_sqlite3_interface(awaited)
                await awaited.executemany(LOG, (own.execute(NAMES).fetchone() for _ in range(2)))

        asyncio.run(main())

        assert query(own, "SELECT * FROM log") == [("Ann",), ("Ann",)]


@pytest.mark.parametrize("deferred_row", [0, 2])
def test_rowcount_is_unknown_if_one_row_was_deferred(own, deferred_row):
    def rows():
        for number in range(3):
            yield (f"author {number}",)
            with own.pipeline() if number == deferred_row else nullcontext():
                own.execute(LOG, [number])

    with own.transaction():
        assert own.executemany(INSERT, rows()).rowcount == -1


def test_list_for_named_placeholders_is_refused(connection):
    with pytest.raises(sqlite3.ProgrammingError):
        connection.executemany("INSERT INTO log VALUES (:what)", iter([[1]]))


def test_counters_continue_from_the_last_kept_row(compare):
    def program(database):
        database.execute(LOG, [0])
        before = database.total_changes
        with suppress(sqlite3.IntegrityError):
            database.executemany(INSERT, zip(["Bob", "Cy", "Ann", "Di"]))
        [rowid] = database.execute("SELECT last_insert_rowid()").fetchone()
        return rowid, database.total_changes - before

    assert compare(program) == (3, 2)


@pytest.mark.parametrize(
    ("rows", "has_note"),
    [(["Ann", "Bob"], True), (["Bob", "Ann"], False)],
    ids=["rows remain", "no rows remain"],
)
def test_error_says_how_to_get_the_remaining_rows(connection, rows, has_note):
    with pytest.raises(sqlite3.IntegrityError) as raised:
        connection.executemany(INSERT, zip(rows))

    assert ("same iterator" in str(getattr(raised.value, "__notes__", ""))) == has_note


class TestRetry:
    def test_continues_after_an_error_of_the_iterator(self, compare):
        def program(database):
            rows = zip(map(int, "12x45"))
            with suppress(ValueError):
                database.executemany(LOG, rows)
            return database.executemany(LOG, rows).rowcount

        assert compare(program) == 2

    def test_gets_no_waiting_row_once_it_was_refused(self, own):
        rows = zip(["Ann", "Ann", *map(str, range(40))])
        with pytest.raises(pyrqlite.IntegrityError):
            own.executemany(INSERT, rows)

        own.execute("BEGIN")
        with pytest.raises(pyrqlite.IntegrityError):
            own.executemany(INSERT.replace("INSERT", "INSERT OR ROLLBACK"), rows)
        own.rollback()

        with pytest.raises(pyrqlite.ProgrammingError, match="pass a new iterator"):
            own.executemany(INSERT, rows)
        assert own.executemany(INSERT, rows).rowcount == 0

    def test_gets_all_rows_after_a_missing_column(self, compare):
        def program(database):
            rows = zip("abc")
            with suppress(sqlite3.OperationalError):
                database.executemany("INSERT INTO log VALUES (missing + ?)", rows)
            return database.executemany(INSERT, rows).rowcount

        assert compare(program) == 3

    def test_gets_all_rows_after_a_lock(self, connection, server):
        rows = zip("abc")
        connection.execute("PRAGMA busy_timeout = 0")
        with closing(pyrqlite.connect(server.url, autocommit=True)) as rival:
            rival.execute("BEGIN IMMEDIATE")
            with pytest.raises(sqlite3.OperationalError, match="database is locked") as raised:
                connection.executemany(INSERT, rows)
        assert not any("read ahead" in note for note in raised.value.__notes__)

        connection.execute("PRAGMA busy_timeout = 20000")
        assert connection.executemany(INSERT, rows).rowcount == 3

    def test_is_refused_if_the_error_has_ended_the_generator(self, connection):
        def generate():
            for name in "Ann", "Bob":
                yield (name,)
                connection.execute(LOG, [name])

        rows = generate()
        with pytest.raises(sqlite3.IntegrityError):
            connection.executemany(INSERT, rows)
        with pytest.raises(sqlite3.ProgrammingError, match="pass a new iterator"):
            connection.executemany(INSERT, rows)

    def test_is_refused_after_a_lost_response(self, connection, server):
        rows = zip("abc")
        with Proxy(server.url) as proxy, open_like_django(proxy.url, exactly_once=False) as own:
            own.execute(LOG, [0])
            proxy.script(APPLY, drop_response)
            with pytest.raises(pyrqlite.OutcomeUnknownError):
                own.executemany(LOG, rows)
            with pytest.raises(pyrqlite.ProgrammingError, match="pass a new iterator"):
                own.executemany(LOG, rows)

        assert query(connection, COUNT) == [(4,)]

    def test_is_refused_after_an_interrupt(self, own):
        def interrupt(request):
            counter.before = lambda request: None
            raise KeyboardInterrupt

        rows = zip("abc")
        counter = count_requests(own)
        counter.before = interrupt
        with pytest.raises(KeyboardInterrupt):
            own.executemany(LOG, rows)

        own.rollback()
        with pytest.raises(pyrqlite.ProgrammingError, match="pass a new iterator"):
            own.executemany(LOG, rows)

    def test_does_not_repeat_an_error_from_peeking(self, own):
        rows = zip(map(int, "x12"))
        with pytest.raises(ValueError, match="'x'"):
            sqlite3_hooks.peek_parameters(own, rows)

        assert own.executemany(LOG, rows).rowcount == 2

    def test_old_iterators_are_released(self, own):
        class Rows(map):
            """An iterator that is not a generator, but allows a weak reference."""

        references = []
        for _ in range(20):
            rows = Rows(tuple, "ab")
            references.append(weakref.ref(rows))
            sqlite3_hooks.peek_parameters(own, rows)

        assert references[0]() is None
        assert own.executemany(LOG, rows).rowcount == 2
