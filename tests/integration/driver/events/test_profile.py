"""`profile()` and PYRQLITE_PROFILE sum up calls by statement."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
from contextlib import closing

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite import aio, events
from pyrqlite._database.state import row_turns
from pyrqlite._sql.statement_text import normalize
from pyrqlite.events import Call
from tests.support.meter import counted, rows_of
from tests.support.rqlited import wait_until


@pytest.fixture
def connection(server):
    with closing(pyrqlite.connect(server.url, autocommit=True)) as opened:
        opened.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a)")
        opened.execute("INSERT INTO t VALUES (1, 0)")
        yield opened


def report_of(*calls):
    with events.profile() as report:
        for call in calls:
            events.listeners[-1](call)
    return str(report)


def test_table():
    request = events.SentRequest("node", "/", 0, 0, 0)
    quick = Call(0, 0.5, normalized="SELECT ?", requests=[request], dry_runs=["it is odd"])
    waiting = Call(0, 1.25, normalized="LOCK", requests=[request] * 2, lock_seconds=1.0)

    assert report_of(Call(0), waiting, quick, quick, quick).splitlines() == [
        "  calls  seconds  requests  dry runs  lock wait  statement",
        "      3    1.500         3         3      0.000  SELECT ?",
        "                                   3               because it is odd",
        "      1    1.250         2         0      1.000  LOCK",
        "      1    0.000         0         0      0.000  (calls without a statement)",
        "      5    2.750         5         3      1.000  (total)",
    ]


def test_table_is_short_and_its_memory_bounded():
    long = f"SELECT {'a, ' * 100}b FROM t"
    calls = [Call(0, 0.001, normalized=f"SELECT a{number}") for number in range(1100)]
    rows = rows_of(report_of(Call(0, 9, normalized=long), *calls, calls[0]))

    slowest, further, repeated, *others, total = rows
    assert (len(slowest), slowest[:9], slowest[-8:]) == (160, "SELECT a,", "b FROM t")
    assert (further, rows[further].calls) == ("(further statements)", 101)
    assert (repeated, len(others), rows[total].calls) == ("SELECT a0", 7, 1102)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("SELECT 'it''s', x'00', -1.5e3 /* secret */ FROM\n t1", "SELECT ?, ..., -? FROM t1"),
        ("INSERT INTO t VALUES (?, 'a'), (?,2)", "INSERT INTO t VALUES (?, ...)"),
        ('SELECT "t"."a" FROM t WHERE a = :name', 'SELECT "t"."a" FROM t WHERE a = :name'),
        ("SELECT 'never closed", "SELECT ?"),
        (f"SELECT '{'secret' * 9000}', a", "SELECT ?"),
        ('RELEASE SAVEPOINT "s140_x1"', "RELEASE"),
        ("SAVEPOINT s; DELETE FROM t", "SAVEPOINT s; DELETE FROM t"),
        ("-- secret", ""),
    ],
    ids=lambda text: text[:20],
)
def test_values_are_removed(sql, expected):
    assert normalize(sql) == expected


def test_statements_with_other_values_share_a_row(connection):
    with events.profile() as report:
        for number in range(3):
            connection.execute(f"SELECT * FROM t WHERE a = 'secret {number}' OR a = ?", ["secret"])
        with pytest.raises(pyrqlite.IntegrityError):
            connection.execute("INSERT INTO t VALUES (1, 'secret')")

    assert counted(report) == {
        "SELECT * FROM t WHERE a = ? OR a = ?": 3,
        "INSERT INTO t VALUES (?, ...)": 1,
    }


def test_only_the_block_and_its_thread_count(connection):
    with events.profile() as outer:
        thread = threading.Thread(target=connection.execute, args=["SELECT 1 AS other"])
        thread.start()
        thread.join()
        with pytest.raises(pyrqlite.OperationalError), events.profile() as inner:
            connection.execute("SELECT missing")
        connection.execute("SELECT 1")
    connection.execute("SELECT 1")

    assert counted(inner) == {"SELECT missing": 1}
    assert counted(outer) == {"SELECT missing": 1, "SELECT ?": 1}
    assert events.listeners == []


def test_each_task_has_its_own_report(server):
    async def page(connection, name, barrier):
        with events.profile() as report:
            await barrier.wait()
            await asyncio.gather(*(connection.execute(f"SELECT 1 AS {name}") for _ in range(2)))
            await barrier.wait()
        return counted(report)

    async def main():
        barrier = asyncio.Barrier(2)
        async with await aio.connect(server.url, autocommit=True) as connection:
            return await asyncio.gather(*(page(connection, name, barrier) for name in "ab"))

    assert asyncio.run(main()) == [{"SELECT ? AS a": 2}, {"SELECT ? AS b": 2}]


def test_sqlite3_and_sqlalchemy(server, connection):
    query = "SELECT a FROM t WHERE id = 1"
    url = server.url.replace("http", "rqlite", 1)

    async def through_asyncio():
        engine = create_async_engine(url)
        async with engine.connect() as opened:
            await opened.execute(sa.text(query))
        await engine.dispose()

    with events.profile() as report:
        with closing(pyrqlite.sqlite3.connect(server.url)) as opened:
            opened.execute(query)
        for scheme in ("", "sqlite+"):
            engine = sa.create_engine(scheme + url)
            with engine.connect() as opened:
                opened.execute(sa.text(query))
            engine.dispose()
        asyncio.run(through_asyncio())

    assert report._statements["SELECT a FROM t WHERE id = ?"].calls == 4


def test_wait_for_a_row_of_another_thread_is_a_lock_wait(server, connection, calls, monkeypatch):
    sleeps = []
    monkeypatch.setattr(row_turns, "Wakeup", lambda new=row_turns.Wakeup: sleeps.append(1) or new())
    update = "UPDATE t SET a = a + 1 WHERE id = 1 RETURNING a"

    def increment():
        with closing(pyrqlite.connect(server.url, autocommit=True)) as other, other.transaction():
            other.execute(update)

    thread = threading.Thread(target=increment)
    with connection.transaction():
        connection.execute(update)
        thread.start()
        wait_until(lambda: sleeps, what="the other thread to wait")
    thread.join()

    first, second = (call for call in calls if call.statement == update)
    assert first.lock_seconds is None
    assert 0 < second.lock_seconds <= second.seconds


WORKERS = """
import multiprocessing, os, signal, sys
import pyrqlite

def work(name):
    pyrqlite.connect(sys.argv[1], autocommit=True).execute(f"SELECT 'secret' AS {name}")
    if name == "terminated":
        os.kill(os.getpid(), signal.SIGTERM)

work("parent")
for target, name in ((work, "finished"), (work, "terminated"), (str, "idle")):
    worker = multiprocessing.get_context("fork").Process(target=target, args=[name])
    worker.start()
    worker.join()
    print(worker.exitcode, flush=True)
if os.fork():
    os.wait()
else:
    work("forked")
"""
QUERY = "import pyrqlite, sys; pyrqlite.connect(sys.argv[1], autocommit=True).execute('SELECT 1')"


def run(program, url, **variables):
    command = [sys.executable, "-c", program, url]
    environment = os.environ | variables
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=True)


@pytest.mark.skipif(sys.platform == "win32", reason="needs fork")
def test_each_process_prints_its_own_calls_at_exit(server):
    finished = run(WORKERS, server.url, PYRQLITE_PROFILE="1")

    _, *reports = finished.stderr.split("pyrqlite: profile of process ")
    assert [counted(report) for report in reports] == [
        {f"SELECT ? AS {name}": 1} for name in ("finished", "terminated", "forked", "parent")
    ]
    assert finished.stdout.split() == ["0", str(-signal.SIGTERM), "0"]


@pytest.mark.parametrize(
    ("seconds", "start"), [("0", "SELECT took"), ("3600", ""), ("on", "ignoring PY")]
)
def test_variable_turns_on_the_slow_call_log(server, seconds, start):
    finished = run(QUERY, server.url, PYRQLITE_LOG_SLOW_CALLS=seconds, PYRQLITE_PROFILE="0")
    assert finished.stderr[:11] == start
    assert "profile" not in finished.stderr
