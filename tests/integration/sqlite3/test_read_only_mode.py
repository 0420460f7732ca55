"""A `mode=ro` connection reads as in SQLite, and locks only briefly, after a conflict."""

import sqlite3 as standard
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import pyrqlite
from pyrqlite import sqlite3
from tests.support.clients import as_process, query, write_unless_locked
from tests.support.fake_clock import FakeClock
from tests.support.meter import count_requests
from tests.support.servers import RunningServer
from tests.support.waiting import Clock, keep

UPDATE = "UPDATE counter SET n = n + 1"
READ = "SELECT n FROM counter"


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch, fake_clock: FakeClock) -> Clock:
    return Clock(monkeypatch)


@pytest.fixture
def writer(server: RunningServer) -> Iterator[pyrqlite.Connection]:
    """A connection of another process, with `sqlite3`'s default lock timeout."""
    options = {"autocommit": True, "lock_timeout": 5, **as_process(1)}
    with closing(pyrqlite.connect(server.url, **options)) as connection:
        connection.executescript("CREATE TABLE counter (n); INSERT INTO counter VALUES (0)")
        yield connection


@pytest.fixture
def reader(server: RunningServer, writer: pyrqlite.Connection, tmp_path: Path) -> Iterator[Any]:
    with (
        sqlite3.redirect(tmp_path / "app.db", server.url),
        closing(sqlite3.connect(f"file:{tmp_path}/app.db?mode=ro", uri=True)) as connection,
    ):
        yield connection


def conflict(reader: Any, writer: pyrqlite.Connection) -> None:
    reader.execute("BEGIN")
    reader.execute(READ)
    writer.execute(UPDATE)
    with pytest.raises(pyrqlite.SerializationError):
        reader.execute("SELECT n + 1 FROM counter")
    reader.rollback()


def tickets(writer: pyrqlite.Connection) -> int:
    return len(query(writer, "SELECT DISTINCT ticket FROM _pyrqlite_tickets"))


def test_temp_tables_are_writable(reader: Any) -> None:
    requests = count_requests(reader)
    reader.execute("CREATE TEMP TABLE mine AS SELECT n FROM counter")
    reader.execute("INSERT INTO mine SELECT n + 1 FROM counter")
    reader.commit()

    assert reader.execute("SELECT n FROM mine").fetchall() == [(0,), (1,)]
    assert set(requests.paths) == {"/db/query"}


@pytest.mark.parametrize("sql", ["SHOW TABLES", "WITH", "(SELECT 1)", "\\d", "SELECT FROM"])
def test_syntax_errors_are_sqlites(reader: Any, sql: str) -> None:
    with closing(standard.connect(":memory:")) as plain, pytest.raises(standard.Error) as expected:
        plain.execute(sql)
    with pytest.raises(standard.OperationalError) as caught:
        reader.execute(sql)

    assert str(caught.value) == str(expected.value)
    assert caught.value.sqlite_errorname == "SQLITE_ERROR"


def test_statements_cannot_lock(reader: Any, writer: pyrqlite.Connection) -> None:
    writer.execute("PRAGMA busy_timeout = 0")
    reader.execute("BEGIN EXCLUSIVE")
    with pytest.raises(standard.OperationalError, match="readonly"):
        reader.execute(f"{READ} FOR UPDATE")

    assert write_unless_locked(writer, UPDATE)


def test_lock_after_a_conflict_permits_no_write(
    reader: Any, writer: pyrqlite.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    conflict(reader, writer)
    reader.execute("BEGIN")
    reader.execute(READ)
    assert tickets(writer) == 1

    monkeypatch.setattr(
        "pyrqlite._engine.pragmas.setting_effects._check_only_reads", lambda _: None
    )
    for sql in (UPDATE, f"{READ} FOR UPDATE"):
        with pytest.raises(standard.OperationalError, match="readonly"):
            reader.execute(sql)

    reader.commit()
    assert tickets(writer) == 0
    assert query(writer, READ) == [(1,)]


def test_writer_evicts_the_lock_and_the_reader_does_not_take_it_again(
    reader: Any, writer: pyrqlite.Connection, clock: Clock
) -> None:
    conflict(reader, writer)
    reader.execute("BEGIN")
    reader.execute("SELECT count(*) FROM counter")
    clock.each_round = lambda: keep(reader)

    # A writer of the reader's process removes the ticket from the process's queue too.
    with closing(pyrqlite.Connection(reader.options)) as neighbour:
        neighbour.execute(UPDATE)
        neighbour.commit()
    assert 2 <= clock.now < 5

    reader.execute("SELECT count(*) FROM counter")
    assert tickets(writer) == 0


def test_reader_waits_only_a_second_for_its_lock(
    reader: Any, writer: pyrqlite.Connection, clock: Clock
) -> None:
    # Otherwise, each queued reader would add its whole lease to the wait of later writers.
    conflict(reader, writer)
    writer.execute("BEGIN IMMEDIATE")
    clock.each_round = lambda: keep(writer)

    reader.execute("BEGIN")
    reader.execute(READ)
    reader.execute("SELECT count(*) FROM counter")

    assert 1 <= clock.now < 2
    assert tickets(writer) == 1
    writer.rollback()


@pytest.mark.every_case
@pytest.mark.parametrize("value", ["1", "02", "true", "Yes", "ON", "0", "false", "no", "maybe", ""])
def test_immutable_is_read_only(
    writer: pyrqlite.Connection, server: RunningServer, tmp_path: Path, value: str
) -> None:
    def try_write(module: Any, name: str) -> str:
        uri = f"file:{tmp_path}/{name}?immutable={value}"
        with closing(module.connect(uri, uri=True, isolation_level=None)) as connection:
            try:
                connection.execute(UPDATE)
            except standard.OperationalError as error:
                return error.sqlite_errorname
        return "stored"

    with closing(standard.connect(tmp_path / "plain.db")) as plain:
        plain.execute("CREATE TABLE counter (n)")
    expected = try_write(standard, "plain.db")

    with sqlite3.redirect(tmp_path / "app.db", server.url):
        assert try_write(sqlite3, "app.db") == expected
