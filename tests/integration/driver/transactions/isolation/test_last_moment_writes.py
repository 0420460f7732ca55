"""The commit itself notices another program's write to an untracked table.

The driver's clock is frozen, so no commit repeats its reads first.
"""

from collections.abc import Sequence
from typing import Any
from unittest import mock

import pytest

from pyrqlite import Connection, IntegrityError, SerializationError
from pyrqlite._transaction.statements import in_sandbox
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.plain_http import post
from tests.support.servers import RunningServer

io_mode = sync_only
pytestmark = [pytest.mark.every_case, pytest.mark.usefixtures("fake_clock")]

SCHEMA = """
    CREATE TABLE job (id INTEGER PRIMARY KEY, owner);
    INSERT INTO job (id) VALUES (1), (2), (3);
    CREATE TABLE part (
        shop TEXT, code BLOB, name TEXT COLLATE NOCASE, price REAL, note, manual TEXT,
        job REFERENCES job, PRIMARY KEY (shop, code)
    ) WITHOUT ROWID;
    INSERT INTO part VALUES
        ('a', x'00', 'bolt', 0.1 + 0.2, NULL, hex(zeroblob(2000)), 1),
        ('b', x'01', quote(x'00'), 9e999, CAST(x'ff' AS TEXT), '', NULL);
    CREATE TABLE log (entry);
    CREATE VIRTUAL TABLE words USING fts5(body);
"""
CLAIM = "UPDATE job SET owner = 'us' WHERE id = ? AND owner IS NULL"
BOLT = "SELECT name, price, note FROM part WHERE shop = 'a' AND code = x'00' FOR UPDATE"
LOG = "INSERT INTO log VALUES ('done')"


@pytest.fixture(autouse=True)
def tables(other: Connection) -> None:
    other.executescript(SCHEMA)


def assert_conflict(client: Connection, server: RunningServer, change: str) -> None:
    post(server.url, "/db/execute", [change])
    with pytest.raises(SerializationError):
        client.commit()
    assert query(client, "SELECT count(*) FROM log") == [(0,)]


@pytest.mark.parametrize("is_in_sandbox", [True, False])
@pytest.mark.parametrize(
    ("sql", "keys", "change"),
    [
        (f"{CLAIM} -- ours", [2], "UPDATE job SET owner = 'them' WHERE id = 2"),
        (f"{CLAIM} RETURNING id", [2], "UPDATE job SET owner = 'them' WHERE id = 2"),
        (CLAIM, [1, 9, 2], "UPDATE job SET owner = 'them' WHERE id = 2"),
        ("DELETE FROM job WHERE id > ?", [5], "INSERT INTO job (id) VALUES (6)"),
        ("INSERT OR IGNORE INTO job (id) VALUES (?)", range(1500), "DELETE FROM job WHERE id = 3"),
    ],
)
def test_row_count(
    client: Connection,
    server: RunningServer,
    sql: str,
    keys: Sequence[int],
    change: str,
    is_in_sandbox: bool,
) -> None:
    def write() -> None:
        client._session.retry_hints.skips_sandbox = not is_in_sandbox
        client.execute(LOG)
        if len(keys) == 1:
            client.execute(sql, keys)
        else:
            client.executemany(sql, [[key] for key in keys])

    write()
    assert_conflict(client, server, change)

    client.rollback()
    write()
    client.commit()
    assert query(client, "SELECT count(*) FROM log") == [(1,)]


def test_retry_leaves_a_wrong_count_to_the_server(client: Connection) -> None:
    result_of = in_sandbox._write_result

    def miscount(attempt: Any) -> Any:
        result = result_of(attempt)
        result.rowcount += 1
        return result

    with mock.patch.object(in_sandbox, "_write_result", miscount):
        assert client.execute(CLAIM, [1]).rowcount == 2
        with pytest.raises(SerializationError, match="UPDATE job"):
            client.commit()

        assert client.execute(CLAIM, [1]).rowcount == 1
        client.commit()


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
@pytest.mark.parametrize(
    ("sql", "change"),
    [
        (BOLT, "name = 'BOLT'"),
        (BOLT, "price = 0.3"),
        (BOLT, "note = x''"),
        (BOLT, "code = x'02'"),
        (BOLT.replace("name", "manual"), "manual = replace(manual, '0', '1')"),
        ("SELECT 1 FROM part WHERE price > 0 FOR UPDATE", "price = -7"),
        ("SELECT name FROM part LIMIT 1 FOR UPDATE SKIP LOCKED", "name = 'nut'"),
        ("SELECT typeof(note) FROM part FOR UPDATE NOWAIT", "note = 1"),
        ("SELECT id FROM job j LEFT JOIN part p ON p.job = j.id FOR UPDATE", "job = 2"),
        ("SELECT count(price) FROM part WHERE shop = 'a' FOR UPDATE", "price = NULL"),
        ("SELECT shop AS s, max(name) FROM part WHERE s < 'c' GROUP BY s FOR UPDATE", "name = 'x'"),
        ("SELECT DISTINCT name FROM part FOR UPDATE", "name = 'nut'"),
        ("SELECT name FROM part, (SELECT 1) FOR UPDATE", "name = 'nut'"),
    ],
)
def test_locked_row(
    connect: Connect, server: RunningServer, sql: str, change: str, level: str
) -> None:
    client = connect(isolation_level=level)
    expected = query(client, sql.partition(" FOR ")[0])
    client.rollback()

    assert query(client, sql) == expected
    client.execute(LOG)
    assert_conflict(client, server, f"UPDATE part SET {change} WHERE shop = 'a'")

    client.rollback()
    query(client, sql)
    client.execute(LOG)
    client.commit()


@pytest.mark.parametrize("index", ["", "CREATE INDEX by_name ON counter (name)"])
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT n FROM counter WHERE name = ? FOR UPDATE",
        "SELECT n, ? FROM counter WHERE name IS NULL FOR UPDATE",
        "SELECT sum(n) FROM counter WHERE name = ? FOR UPDATE",
        "SELECT n FROM job LEFT JOIN counter ON id = 1 AND name = ? FOR UPDATE",
    ],
)
def test_locked_row_without_a_primary_key(
    client: Connection, other: Connection, server: RunningServer, sql: str, index: str
) -> None:
    other.executescript(f"""
        CREATE TABLE counter (name TEXT COLLATE NOCASE, n INT);
        INSERT INTO counter VALUES ('Ours', 1), ('theirs', 1), (NULL, NULL);
        {index}
    """)
    client.execute(sql, ["ours"])
    client.execute(LOG)
    assert_conflict(client, server, "UPDATE counter SET n = 2")

    client.rollback()
    client.execute(sql, ["ours"])
    client.execute(LOG)
    post(server.url, "/db/execute", ["UPDATE counter SET n = 3 WHERE name = 'theirs'"])
    client.commit()


def test_aggregate_sends_no_long_values(client: Connection, server: RunningServer) -> None:
    sql = "SELECT sum(length(manual)) FROM part FOR UPDATE"
    post(server.url, "/db/execute", ["UPDATE part SET manual = hex(zeroblob(100000))"])
    client.execute(sql)
    client.execute(LOG)

    sent = count_requests(client)
    assert_conflict(client, server, "UPDATE part SET manual = manual || 'more'")
    assert sum(len(request.body or b"") for request in sent.requests) < 100_000


def test_aggregate_computes_no_results_for_its_source_rows(client: Connection) -> None:
    sql = "SELECT json(name) AS parsed FROM part GROUP BY name HAVING count(*) > 1 FOR UPDATE"
    assert query(client, sql) == []


@pytest.mark.parametrize("is_changed", [False, True])
def test_row_that_is_locked_after_own_writes(
    client: Connection, server: RunningServer, is_changed: bool
) -> None:
    client.execute("UPDATE part SET price = 5 WHERE shop = 'a' AND code = x'00'")
    client.execute("SAVEPOINT s")
    client.execute("UPDATE part SET note = 'undone' WHERE shop = 'a' AND code = x'00'")
    query(client, BOLT)
    client.execute("ROLLBACK TO s")
    query(client, BOLT)
    client.execute("UPDATE part SET name = 'nut' WHERE shop = 'a' AND code = x'00'")
    cursor = client.execute(LOG)

    if is_changed:
        assert_conflict(client, server, "UPDATE part SET note = 1")
    else:
        client.commit()
        assert cursor.lastrowid == 1


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE"])
def test_locked_row_that_is_read_later(
    client: Connection, server: RunningServer, begin: str
) -> None:
    client.execute(begin)
    query(client, "SELECT id FROM job WHERE id = 1 FOR UPDATE")
    assert query(client, "SELECT owner FROM job WHERE id = 1") == [(None,)]
    client.execute(LOG)
    assert_conflict(client, server, "UPDATE job SET owner = 'them'")


@pytest.mark.parametrize("is_tracked", [False, True])
def test_locked_row_with_a_generated_column(
    client: Connection, other: Connection, server: RunningServer, is_tracked: bool
) -> None:
    other.execute("CREATE TABLE line (id INTEGER PRIMARY KEY, net INT, gross AS (net * 2))")
    other.execute("INSERT INTO line (net) VALUES (5)")
    if is_tracked:
        other.admin.track("line")

    assert query(client, "SELECT gross FROM line WHERE id = 1 FOR UPDATE") == [(10,)]
    client.execute(LOG)
    assert_conflict(client, server, "UPDATE line SET net = 6")


def test_unread_column_of_a_locked_row_may_change(client: Connection, other: Connection) -> None:
    query(client, "SELECT id FROM job LIMIT 1 FOR UPDATE SKIP LOCKED")
    other.execute("UPDATE job SET owner = 'progress' WHERE id = 1")
    client.execute(LOG)
    client.commit()
    assert query(other, "SELECT count(*) FROM log") == [(1,)]


def test_large_unused_value_stays_out_of_the_commit(client: Connection) -> None:
    query(client, BOLT)
    client.execute(LOG)
    sent = count_requests(client)
    client.commit()
    assert not any(b"30303030" in (request.body or b"") for request in sent.requests)


def test_error_of_a_full_text_index_is_validated(client: Connection, other: Connection) -> None:
    insert = "INSERT INTO words (rowid, body) VALUES (1, 'tea')"
    other.execute(insert)
    with pytest.raises(IntegrityError):
        client.execute(insert)
    other.execute("DELETE FROM words")
    client.execute(LOG)

    with pytest.raises(SerializationError):
        client.commit()


def test_only_locked_rows_are_checked(connect: Connect, server: RunningServer) -> None:
    client = connect(isolation_level="READ COMMITTED")
    query(client, "SELECT id FROM job WHERE id IN (1, 3, 9) FOR UPDATE")
    assert query(client, "SELECT DISTINCT owner FROM job WHERE id IN (1, 3)") == [(None,)]
    assert query(client, "SELECT owner FROM job WHERE id = 2") == [(None,)]
    client.execute(LOG)

    post(server.url, "/db/execute", ["UPDATE job SET owner = 'them' WHERE id = 2"])
    client.commit()
    assert query(client, "SELECT count(*) FROM log") == [(1,)]
