"""With `PRAGMA query_only`, a connection neither writes nor locks, whatever the parser says."""

import io
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from pyrqlite import Connection, Error, NotSupportedError, OperationalError, SerializationError
from pyrqlite._database.delivery.send import send_repeatable
from pyrqlite._database.system_tables.lock_tickets import WHOLE_DATABASE
from pyrqlite._sql import statement
from pyrqlite._sql.tokenizer import Token
from tests.support.clients import Connect, query, write_unless_locked
from tests.support.meter import count_requests
from tests.support.replica_sites import wait_for_download
from tests.support.servers import empty_database
from tests.support.waiting import Clock

pytestmark = pytest.mark.main

ON = "PRAGMA query_only = ON"
OFF = "PRAGMA query_only = OFF"
INSERT = "INSERT INTO t (a) VALUES (1)"
# Parsed statements are cached, so each misread statement needs its own text.
NUMBERS = count(1)


def after_begin(connection: Connection, sql: str) -> None:
    connection.execute("BEGIN IMMEDIATE")
    connection.execute(sql)


def with_function(connection: Connection, sql: str) -> None:
    connection.create_function("same", 1, lambda value: value)
    connection.execute(sql.replace("'b'", "same('b')"))


ROUTES: dict[str, Callable[[Connection, str], object]] = {
    "execute": lambda connection, sql: connection.execute(sql),
    "many": lambda connection, sql: connection.executemany(sql, [(), ()]),
    "script": lambda connection, sql: connection.executescript(sql),
    "stream": lambda connection, sql: list(connection.cursor().stream(sql)),
    "queue": lambda connection, sql: connection.execute(sql, queue=True, wait=True),
    "begun": after_begin,
    "function": with_function,
}


@pytest.mark.parametrize("autocommit", [False, True])
@pytest.mark.parametrize("verb", ["INSERT", "SELECT", "", "EXPLAIN", "VACUUM", "CREATE"])
def test_misread_write_reaches_only_the_query_endpoint(
    connect: Connect, monkeypatch: pytest.MonkeyPatch, verb: str, autocommit: bool
) -> None:
    reader = connect(autocommit=autocommit)
    reader.execute(ON)
    requests = count_requests(reader)
    honest_verb = statement._verb

    def misread(tokens: Sequence[Token]) -> str:
        return verb if tokens[0].text == "insert" else honest_verb(tokens)

    monkeypatch.setattr(statement, "_verb", misread)
    monkeypatch.setattr(
        "pyrqlite._engine.pragmas.setting_effects._check_only_reads", lambda _: None
    )
    for route in ROUTES.values():
        with suppress(Error):  # which error it is depends on the misreading
            route(reader, f"insert INTO t (a, b) VALUES ({next(NUMBERS)}, 'b')")
        reader.rollback()

    assert set(requests.paths) <= {"/db/query"}
    assert query(reader, "SELECT * FROM t") == []


def test_earlier_write_admits_no_misread_write(
    client: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.execute(INSERT)
    client.execute(ON)
    monkeypatch.setattr(
        "pyrqlite._engine.pragmas.setting_effects._check_only_reads", lambda _: None
    )

    with pytest.raises(OperationalError, match="readonly"):
        client.execute(INSERT)
    with pytest.raises(OperationalError, match="readonly"):
        client.lock("report")

    client.commit()
    assert query(client, "SELECT count(*) FROM t") == [(1,)]


REFUSED: dict[str, Callable[[Connection], object]] = {
    "write": lambda connection: connection.execute(INSERT),
    "DDL": lambda connection: connection.execute("DROP TABLE t"),
    "PRAGMA": lambda connection: connection.execute("PRAGMA user_version = 1"),
    "script": lambda connection: connection.executescript(f"SELECT 1; {INSERT}"),
    "VACUUM": lambda connection: connection.executescript("VACUUM"),
    "FOR UPDATE": lambda connection: connection.execute("SELECT * FROM t FOR UPDATE"),
    "claim": lambda connection: connection.execute("SELECT * FROM t FOR UPDATE SKIP LOCKED"),
    "lock": lambda connection: connection.lock("report"),
    "try lock": lambda connection: connection.lock("report", wait=False),
    "load": lambda connection: connection.admin.load(io.BytesIO(empty_database())),
    "boot": lambda connection: connection.admin.boot(io.BytesIO(empty_database())),
    "track": lambda connection: connection.admin.track(),
}


@pytest.mark.parametrize("action", REFUSED)
def test_refusal_has_sqlites_message_and_code(client: Connection, action: str) -> None:
    client.execute(ON)
    requests = count_requests(client)

    with pytest.raises(OperationalError) as caught:
        REFUSED[action](client)

    assert str(caught.value) == "attempt to write a readonly database"
    assert caught.value.sqlite_errorname == "SQLITE_READONLY"
    assert set(requests.paths) <= {"/db/query"}


def test_reads_use_only_the_query_endpoint(client: Connection) -> None:
    client.execute(ON)
    requests = count_requests(client)

    client.executescript("SELECT 1; BEGIN; SELECT * FROM t; COMMIT; PRAGMA optimize")
    client.execute("BEGIN IMMEDIATE")
    client.execute("PRAGMA defer_foreign_keys = ON")
    client.execute("EXPLAIN QUERY PLAN DELETE FROM t")
    client.execute("PRAGMA foreign_key_check")
    client.execute("PRAGMA optimize")
    client.commit()

    assert set(requests.paths) == {"/db/query"}


def test_begin_immediate_blocks_nobody(client: Connection, connect: Connect) -> None:
    client.execute(ON)
    client.execute("BEGIN IMMEDIATE")
    assert write_unless_locked(connect(autocommit=True, lock_timeout=0), INSERT)


@pytest.mark.parametrize("end", ["commit", "rollback"])
@pytest.mark.parametrize("writes", [[INSERT], []], ids=["write", "only lock"])
def test_earlier_transaction_ends_and_frees_its_lock(
    client: Connection, other: Connection, writes: list[str], end: str
) -> None:
    for sql in ["BEGIN IMMEDIATE", *writes, ON]:
        client.execute(sql)
    assert query(client, "SELECT count(*) FROM t") == [(len(writes),)]
    getattr(client, end)()

    stored = len(writes) if end == "commit" else 0
    assert query(other, "SELECT count(*) FROM t") == [(stored,)]
    assert query(other, "SELECT * FROM _pyrqlite_tickets") == []


@pytest.mark.parametrize(
    "script",
    [
        f"{OFF}; {INSERT}; {ON}",
        f"{OFF}; BEGIN; {INSERT}; {ON}; SELECT 1; COMMIT",
        f"BEGIN; {OFF}; {INSERT}; COMMIT; {ON}",
    ],
)
def test_script_may_switch_query_only(client: Connection, other: Connection, script: str) -> None:
    client.execute(ON)
    client.executescript(script)

    assert not client.in_transaction
    assert query(other, "SELECT count(*) FROM t") == [(1,)]
    assert query(client, "PRAGMA query_only") == [(1,)]


def test_writable_part_of_a_script_is_atomic(client: Connection) -> None:
    client.execute(ON)
    with pytest.raises(OperationalError, match="no such table"):
        client.executescript(f"{OFF}; {INSERT}; DELETE FROM missing; {ON}")

    assert query(client, "SELECT * FROM t") == []


def test_reader_repairs_the_triggers_that_writers_rely_on(
    client: Connection, connect: Connect
) -> None:
    triggers = "SELECT name FROM sqlite_master WHERE type = 'trigger' AND tbl_name = 't' ORDER BY 1"
    client.admin.track("t")
    names = query(client, triggers)
    client.rollback()
    plain_sql = [f'DROP TRIGGER "{name}"' for (name,) in names]
    client._run(send_repeatable(client._session, plain_sql))

    reader = connect(process=1)
    reader.execute(ON)
    reader.execute("SELECT * FROM t")
    reader.rollback()

    assert query(reader, triggers) == names


def test_replica_serves_a_reader(connect: Connect, other: Connection, tmp_path: Path) -> None:
    other.execute(INSERT)
    reader = connect(process=1, replica=tmp_path / "replica.db")
    reader.execute(ON)
    wait_for_download(reader)

    assert query(reader, "SELECT a FROM t") == [(1,)]
    with pytest.raises(OperationalError, match="readonly"):
        reader.execute(INSERT)


@pytest.mark.parametrize("sql", ["COMMIT", "PRAGMA user_version", "QUERY PLAN VACUUM", "DETACH a"])
def test_explain_accepts_only_queries_dml_and_ddl(client: Connection, sql: str) -> None:
    with pytest.raises(NotSupportedError, match="only for queries, DML and DDL"):
        client.execute(f"EXPLAIN {sql}")
    with pytest.raises(NotSupportedError, match="only for queries, DML and DDL"):
        client.executescript(f"EXPLAIN {sql}")

    for accepted in ("VALUES (1)", "WITH c AS (SELECT 1) DELETE FROM t", "DROP TABLE t"):
        assert query(client, f"EXPLAIN {accepted}")


def reader_after_conflict(connect: Connect, other: Connection) -> Connection:
    """Return a read-only connection whose next report asks for an optional lock."""
    reader = connect(isolation_level="DEFERRED")
    reader.execute(ON)
    reader.execute("BEGIN")
    reader.execute("SELECT count(*) FROM t")
    other.execute(INSERT)
    with pytest.raises(SerializationError):
        reader.execute("SELECT sum(a) FROM t")
    reader.rollback()
    return reader


def test_repeated_report_leaves_the_lock_queue_after_a_second(
    connect: Connect, other: Connection, clock: Clock
) -> None:
    """Otherwise, a queue of readers could use up the timeout of a writer behind them."""
    reader = reader_after_conflict(connect, other)

    other.execute("BEGIN IMMEDIATE")
    reader.execute("BEGIN")
    assert query(reader, "SELECT count(*) FROM t") == [(1,)]
    assert query(reader, "SELECT sum(a) FROM t") == [(1,)]
    assert 0 < clock.now <= 1.5
    assert len(reader._session.database.locks.tickets()) == 1


def test_new_holders_do_not_extend_the_wait_of_a_report(
    connect: Connect, other: Connection, clock: Clock
) -> None:
    """Otherwise, readers that each hold the lock briefly could together lock a writer out."""
    reader = reader_after_conflict(connect, other)
    queue = reader._session.database.locks
    ahead = [queue.join(WHOLE_DATABASE, lambda: True) for _ in range(8)]
    clock.each_round = lambda: queue.remove(ahead.pop(0))

    reader.execute("BEGIN")
    assert query(reader, "SELECT count(*) FROM t") == [(1,)]

    assert 0 < clock.now <= 1.5
    assert list(queue.tickets()) == ahead
