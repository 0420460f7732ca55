"""Writes by key to an FTS5 index shorten or skip their dry runs, and have SQLite's results.

`tests/integration/driver/values/test_vector_search.py` has the same tests for `vec0`.
"""

import asyncio
from collections.abc import Sequence
from contextlib import closing
from typing import Any

import apsw
import pytest

import pyrqlite.aio
from pyrqlite import Connection, DatabaseError, IntegrityError, SerializationError
from pyrqlite.hooks import transaction_hooks
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only
from tests.support.meter import measure
from tests.support.servers import RunningServer
from tests.support.waiting import Clock

SCHEMA = """
CREATE TABLE note (id INTEGER PRIMARY KEY, body TEXT, tag TEXT);
CREATE VIRTUAL TABLE search USING fts5(body, tag UNINDEXED);
INSERT INTO search (rowid, body) VALUES (4, 'old'), (30, 'older');
"""
GIVEN = "INSERT INTO search (rowid, body) VALUES (?, 'red')"
GENERATED = "INSERT INTO search (body) VALUES (?)"
REPLACE = GIVEN.replace("INSERT", "REPLACE")
DELETE = "DELETE FROM search WHERE rowid = ?"
UPDATE = "UPDATE search SET body = 'blue' WHERE rowid = ?"
MATCHES = "SELECT rowid FROM search('red OR old') ORDER BY 1"
# SQL, followed by the parameter of each execution. A list stands for `executemany`.
Step = tuple[Any, ...]
io_mode = sync_only  # an asyncio cursor cannot fetch a generated `lastrowid`
pytestmark = pytest.mark.usefixtures("fake_clock")


@pytest.fixture
def schema_script() -> str:
    return SCHEMA


def recreate(options: str) -> list[Step]:
    create = f"CREATE VIRTUAL TABLE search USING fts5(body, tag UNINDEXED, {options})"
    return [("DROP TABLE search",), (create,)]


def on_sqlite(plain: apsw.Connection, sql: str, value: Any) -> object:
    try:
        with plain:
            plain.executemany(sql, zip(value) if isinstance(value, list) else [[value]])
            count = plain.changes()
    except apsw.Error:
        return "error"

    if isinstance(value, list):
        return len(value)
    return (count, plain.last_insert_rowid()) if count and "INTO" in sql else count


def on_driver(client: Connection, sql: str, value: Any) -> object:
    try:
        if isinstance(value, list):
            return client.executemany(sql, zip(value)).rowcount
        cursor = client.execute(sql, [value])
        count = cursor.rowcount
        return (count, cursor.lastrowid) if count and "INTO" in sql else count
    except DatabaseError:
        return "error"


def compare(client: Connection, steps: Sequence[Step]) -> None:
    with closing(apsw.Connection(":memory:")) as plain:
        plain.execute(f"{SCHEMA} BEGIN")
        client.execute("BEGIN")

        for sql, *values in steps:
            if not values:
                plain.execute(sql)
                client.execute(sql)
            for value in values:
                assert on_driver(client, sql, value) == on_sqlite(plain, sql, value), (sql, value)

        client.commit()
        assert query(client, MATCHES) == plain.execute(MATCHES).fetchall()


RISING = range(31, 61)
FALLING = range(30, 0, -1)
LOOPS: dict[str, list[Step]] = {
    "given": [(GIVEN, *RISING)],
    "generated": [(GENERATED, *["red", None, 0.5, b"\0\xff", "a\0b", "x'00'", 1e999] * 4)],
    "refill": [("DELETE FROM search WHERE rowid > 4",), (GENERATED, *RISING)],
    "replace": [(REPLACE, *FALLING, [3, 3])],
    "delete first": [step for key in RISING for step in [(DELETE, key), (GIVEN, key)]],
    "batches": [(GIVEN, *[[2 * n + 1, 2 * n] for n in RISING])],
    "two rows": [("INSERT INTO search VALUES ('red', ?), ('red', 0.5)", *RISING)],
    "contentless": [*recreate("CONTENT = ''"), (GIVEN, *FALLING)],
    "external": [*recreate("content=note"), (GIVEN, *FALLING)],
    "tokenizer": [*recreate("tokenize='porter ascii', prefix=2"), (GIVEN, *RISING)],
    "column like an option": [*recreate("content, contentless"), (REPLACE, *FALLING)],
}
TRIGGER = f"CREATE TRIGGER added AFTER INSERT ON note BEGIN {GIVEN.replace('?', 'new.id')}; END"
TRAPS: dict[str, list[Step]] = {
    "duplicate": [(GIVEN, 2, 3, 4, 31, 32, 32, [33, 33], [34, 32], 34)],
    "unordered batch": [(GIVEN, [31, 32], [34, 33], 34)],
    "no integer": [(GIVEN, 31, "31", 32, "x", 33, None, 34, 35, 35.0)],
    "savepoint": [
        ("SAVEPOINT s",),
        ("DELETE FROM search",),
        (GIVEN, 5, 6),
        ("ROLLBACK TO s",),
        (GIVEN, 30),
    ],
    "undone rowids": [
        (GENERATED, 1),
        ("SAVEPOINT s",),
        (GENERATED, 2),
        ("ROLLBACK TO s",),
        (GENERATED, "red"),
    ],
    "own rows": [(GIVEN, 31, 32), (UPDATE, 33, 32, 4), (DELETE, 33, 32, 32, 30), (GIVEN, 30, 31)],
    "shared keys": [
        (GIVEN, 31, 32),
        ("DELETE FROM search WHERE rowid IN (31, ?)", 4),
        (GIVEN, [4, 5]),
        (DELETE, 5, 4, 31),
    ],
    "undone delete": [
        (GIVEN, 31),
        ("SAVEPOINT s",),
        (DELETE, 31, 30),
        ("ROLLBACK TO s",),
        (DELETE, 40, 41),
        (GIVEN, 31, 30),
    ],
    "keys after an undone series": [
        (GIVEN, 40),
        ("SAVEPOINT s",),
        (GIVEN, 41, 42, 43),
        (DELETE, 40, 42, 41),
        ("ROLLBACK TO s",),
        (GIVEN, 44, 44, 40, 41),
        (DELETE, 42, 43, 44, 40),
    ],
    "other statement": [(GIVEN, 31), (GIVEN.replace("body", "missing"), 32), (GIVEN, 32)],
    "other column": [
        ("INSERT INTO search (rowid, tag) VALUES (?, 50)", 31, 32),
        ("DELETE FROM search WHERE tag IN (?)", 49, 50),
    ],
    "update or replace": [(UPDATE.replace("UPDATE", "UPDATE OR REPLACE"), 31, 4, 30)],
    "ignored last row": [(f"{GIVEN}, (4, 'red')".replace("INSERT", "INSERT OR IGNORE"), 31, 32)],
    "computed key": [
        (GIVEN, 31),
        (GIVEN.replace("?", "? + 1"), 31, 31, 30),
        (f"{DELETE} + 1", 31, 31),
        (GIVEN, 32, 31),
    ],
    "generated key": [(DELETE, 50), (GENERATED, "red"), (DELETE, 31, 31)],
    "other condition": [(GIVEN, 31), (f"{DELETE} AND body = 'no'", 31), (GIVEN, 31)],
    "new key": [(GIVEN, 31), (UPDATE.replace("body = 'blue'", "rowid = 32"), 4), (GIVEN, 32)],
    "earlier write": [("DELETE FROM search WHERE rowid > 4",), (DELETE, 4, 30), (GIVEN, 5, 30)],
    "external rows": [
        *recreate("content=note"),
        (DELETE, 1),
        ("INSERT INTO note (id, body) VALUES (2, 'red')",),
        (GIVEN, 2),
        (DELETE, 2),
    ],
    "trigger": [(TRIGGER,), (GIVEN, 31), ("INSERT INTO note (id) VALUES (32)",), (GIVEN, 32)],
    "expression": [("INSERT INTO search (body) VALUES (json(?))", "[]", "[]", "wrong")],
    "ignore": [(GIVEN.replace("INSERT", "INSERT OR IGNORE"), 31, 32, 32)],
    "command": [("INSERT INTO search (search) VALUES (?)", ["optimize"], ["wrong"])],
    "ignored replace": [*recreate("content='', contentless_unindexed=1"), (REPLACE, 1, 2, 2)],
    "abbreviation": [*recreate("cont='', contentless_u=1"), (REPLACE, 1, 2, 2)],
    "shadow index": [("CREATE UNIQUE INDEX once ON search_content (c0)",), (GENERATED, 1, 2, 2)],
    "shadow write": [
        *recreate("detail=full"),  # the shadow tables of a committed index cannot be written
        (GENERATED, 1),
        ("INSERT INTO search_content (id) VALUES (50)",),
        (GENERATED, "red"),
    ],
}


@pytest.mark.parametrize("name", LOOPS)
def test_loop_needs_few_dry_runs(client: Connection, name: str) -> None:
    assert measure(lambda: compare(client, LOOPS[name])).entries <= 10


@pytest.mark.parametrize("name", TRAPS)
def test_repetition_has_sqlites_result(client: Connection, name: str) -> None:
    compare(client, TRAPS[name])


def test_reindexing_sends_linear_bytes(client: Connection) -> None:
    def reindex(count: int) -> None:
        for key in range(100, 100 + count):
            assert client.execute(DELETE, [key]).rowcount == 1
            client.execute("INSERT INTO search (rowid, body) VALUES (?, ?)", [key, "red " * 500])
        client.commit()

    client.executemany(GIVEN, zip(range(100, 200)))
    client.commit()
    assert measure(lambda: reindex(60)).bytes <= 4.5 * measure(lambda: reindex(15)).bytes


def test_retry_after_a_lost_rowid_skips_dry_runs(client: Connection, other: Connection) -> None:
    client.execute(GIVEN, [31])
    other.execute(GIVEN, [32])
    client.execute(GIVEN, [32])
    with pytest.raises(SerializationError):
        client.commit()
    client.rollback()

    client.execute(GIVEN, [33])
    assert not measure(lambda: client.execute(GIVEN, [34])).requests


def test_rival_changes_the_count_of_a_delete(client: Connection, other: Connection) -> None:
    assert [client.execute(DELETE, [key]).rowcount for key in (4, 31)] == [1, 0]
    other.execute(GIVEN, [31])

    with pytest.raises(SerializationError):
        client.commit()


def test_only_a_single_insert_gives_a_lastrowid(client: Connection) -> None:
    assert client.execute(DELETE, [31]).lastrowid is None
    assert client.executemany(GIVEN, [[32], [33]]).lastrowid is None
    client.commit()


def test_each_insert_returns_its_row(client: Connection) -> None:
    for key in (31, 32, 33):
        assert client.execute(f"{GIVEN} RETURNING body", [key]).fetchall() == [("red",)]
    client.commit()


def insert_and_undo(client: Connection, key: int) -> None:
    client.execute("SAVEPOINT attempt")
    client.execute(GIVEN, [key])
    client.execute("ROLLBACK TO attempt")


@pytest.mark.every_case
@pytest.mark.parametrize(
    "first",
    ["BEGIN", "SELECT 1", "INSERT INTO tag VALUES ('mine')"],
    ids=["validated at once", "read without a probe", "validated at the commit"],
)
def test_later_read_does_not_vouch_for_a_free_key(
    client: Connection, other: Connection, first: str
) -> None:
    other.execute("CREATE TABLE tag (name)")
    client.execute(first)
    client.execute(GIVEN, [31])
    other.execute(GIVEN, [32])
    client.execute("SELECT * FROM tag")

    def finish() -> None:
        insert_and_undo(client, 32)
        client.commit()

    with pytest.raises((IntegrityError, SerializationError)):
        finish()


def test_later_read_does_not_vouch_for_an_earlier_write(
    client: Connection, other: Connection
) -> None:
    other.execute("CREATE TABLE tag (name)")
    client.execute("BEGIN")
    client.execute("INSERT INTO search (rowid) SELECT coalesce(max(id), 1) FROM note")
    client.execute(GIVEN, [31])
    other.execute("INSERT INTO note (id) VALUES (32)")
    client.execute("SELECT * FROM tag")

    def read_on() -> None:
        insert_and_undo(client, 32)
        client.execute("SELECT * FROM tag")

    with pytest.raises((IntegrityError, SerializationError)):
        read_on()


def test_commits_to_other_tables_cost_no_dry_run(client: Connection, other: Connection) -> None:
    client.execute("BEGIN")
    client.execute(GIVEN, [31])
    other.execute("INSERT INTO note (id) VALUES (32)")
    client.execute("SELECT * FROM note")

    def finish() -> None:
        insert_and_undo(client, 32)
        client.commit()

    assert measure(finish).entries == 1


def test_last_rowid_after_batches_with_given_rowids(client: Connection) -> None:
    link = "INSERT INTO note (body) VALUES (last_insert_rowid())"
    links = "SELECT body FROM note ORDER BY id"

    with closing(apsw.Connection(":memory:")) as plain:
        plain.execute(SCHEMA)
        for batch in ([40, 50], [60, 70], [90, 80]):
            plain.executemany(GIVEN, zip(batch))
            plain.execute(link)
            client.executemany(GIVEN, zip(batch))
            client.execute(link)

        client.commit()
        assert query(client, links) == plain.execute(links).fetchall()


@pytest.mark.parametrize("value", ["\ud800", 2**63], ids=["surrogate", "overflow"])
def test_invalid_parameter_fails_at_its_statement(client: Connection, value: object) -> None:
    client.execute(GENERATED, ["red"])

    with pytest.raises((UnicodeError, OverflowError, DatabaseError)):
        client.execute(GENERATED, [value])
    with pytest.raises((UnicodeError, OverflowError, DatabaseError)):
        client.executemany(GENERATED, [["red"], [value]])

    client.commit()
    assert query(client, MATCHES) == [(4,), (31,)]


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
@pytest.mark.parametrize(
    "script",
    [
        "INSERT INTO search (rowid) VALUES (32)",
        "DROP TABLE search; CREATE VIRTUAL TABLE search USING fts5(title)",
    ],
    ids=["rowid", "DDL"],
)
def test_rival_causes_a_conflict(connect: Connect, level: str, script: str) -> None:
    client = connect(isolation_level=level)
    rival = connect(autocommit=True, process=1)
    client.execute(GIVEN, [31])
    rival.executescript(script)

    with pytest.raises(SerializationError), client:
        client.execute(GIVEN, [32])

    assert query(rival, "SELECT * FROM search('red')") == []


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
def test_counted_rowids_are_validated(connect: Connect, other: Connection, level: str) -> None:
    client = connect(isolation_level=level)
    assert [client.execute(GENERATED, ["red"]).lastrowid for _ in range(2)] == [31, 32]
    other.execute(GENERATED, ["rival"])

    with pytest.raises(SerializationError):
        client.commit()


def test_revalidation_ends_the_series(client: Connection, other: Connection) -> None:
    client.execute("BEGIN")
    client.execute(GIVEN, [31])
    other.execute(GIVEN, [32])
    assert query(client, MATCHES) == [(4,), (31,), (32,)]

    with pytest.raises(IntegrityError):
        client.execute(GIVEN, [32])
    client.commit()


def test_undone_duplicate_is_validated(client: Connection, other: Connection) -> None:
    client.execute(GIVEN, [31])
    other.execute(GIVEN, [32])

    client.execute("SAVEPOINT attempt")
    client.execute(GIVEN, [32])
    client.execute("ROLLBACK TO attempt")

    with pytest.raises(SerializationError):
        client.commit()


def test_lapsed_lock_ends_the_series(client: Connection, connect: Connect, clock: Clock) -> None:
    transaction_hooks.allow_lock_lapse(client, True)
    client.execute("BEGIN")
    transaction_hooks.lock_database(client)
    client.execute(GIVEN, [31])

    clock.now = 11
    connect(autocommit=True, process=1).execute(GIVEN, [33])

    client.execute(GIVEN, [32])
    with pytest.raises(IntegrityError):
        client.execute(GIVEN, [33])

    client.commit()
    assert query(client, MATCHES) == [(4,), (31,), (32,), (33,)]


def test_lapsed_lock_frees_no_key(client: Connection, connect: Connect, clock: Clock) -> None:
    transaction_hooks.allow_lock_lapse(client, True)
    transaction_hooks.lock_database(client)
    client.execute(GIVEN, [31])

    clock.now = 11
    connect(autocommit=True, process=1).execute(GIVEN, [32])

    with pytest.raises(IntegrityError):
        client.execute(GIVEN, [32])
    client.commit()


def test_loop_lets_other_tasks_run(server: RunningServer) -> None:
    async def index() -> None:
        connection = await pyrqlite.aio.connect(server.url)
        await connection.executescript(SCHEMA)

        turns: list[int] = []
        for number in range(5):
            asyncio.get_running_loop().call_soon(turns.append, number)
            await connection.execute(GENERATED, [number])
            assert number in turns

        await connection.commit()
        await connection.close()

    asyncio.run(index())
