"""Large values stay on the server until a statement of the transaction reads their column."""

import sqlite3
from contextlib import closing

import pytest

from pyrqlite import Connection, IntegrityError, SerializationError, events
from pyrqlite._transaction.workspace import large_values
from tests.support.clients import query
from tests.support.io_modes import sync_only

io_mode = sync_only  # these tests do not depend on the I/O mode

SIZE = 20_000
DOCUMENTS = [(key, f'"{key}{"x" * SIZE}"', 0) for key in range(1, 5)]
TABLE = "CREATE TABLE doc (id INTEGER PRIMARY KEY, v TEXT NOT NULL, n INTEGER)"
COUNT = "UPDATE doc SET n = n + 1 WHERE id = ?"


def fill(
    other: Connection, client: Connection, script: str = TABLE, rows: list = DOCUMENTS
) -> None:
    """Create the table, and let the process see that its values are large."""
    other.executescript(script)
    other.executemany("INSERT INTO doc VALUES (?, ?, ?)", rows)
    client.execute(COUNT, (4,))
    client.rollback()


def received(calls: list[events.Call]) -> int:
    return sum(request.received_bytes for call in calls for request in call.requests)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("columns", "options"),
    [
        ("v TEXT NOT NULL", ""),
        ("v TEXT", "STRICT"),
        ("v ANY", "STRICT"),
        ("v JSON", ""),
        ("v BLOB NOT NULL", "STRICT, WITHOUT ROWID"),
        ("v TEXT CHECK ((JSON_VALID(v) OR v IS NULL))", ""),
    ],
)
def test_update_beside_large_value_does_not_fetch_it(
    client: Connection,
    other: Connection,
    calls: list[events.Call],
    each_age: None,
    columns: str,
    options: str,
) -> None:
    rows = [(key, v.encode() if "BLOB" in columns else v, n) for key, v, n in DOCUMENTS]
    script = f"CREATE TABLE doc (id INTEGER PRIMARY KEY, {columns}, n INTEGER) {options}"
    fill(other, client, script, rows)
    calls.clear()

    for key in (1, 2, 3, 4):
        assert client.execute(COUNT, (key,)).rowcount == 1
    client.commit()

    assert received(calls) < SIZE
    assert [cause for call in calls for cause in call.dry_runs] == []
    assert query(other, "SELECT * FROM doc") == [(key, v, 1) for key, v, _ in rows]


@pytest.mark.every_case
@pytest.mark.parametrize(
    "statements",
    [
        "SELECT * FROM doc WHERE id = 1",
        "SELECT id FROM doc WHERE id IN (1, 2) AND v LIKE '_2%'",
        "SELECT size FROM sizes WHERE id = 1",
        "SELECT count(*) FROM doc a JOIN doc b USING (v)",
        "SELECT count(*) FROM doc NATURAL JOIN (SELECT 1 AS n, 'x' AS v)",
        "SELECT count(*) FROM pairs",
        "SELECT count(*) FROM (SELECT DISTINCT * FROM (SELECT v FROM doc WHERE id < 3))",
        "SELECT id FROM doc WHERE id IN (1, 2) ORDER BY v DESC",
        "SELECT id FROM search WHERE search MATCH '1x*'",
        "INSERT INTO search (search) VALUES ('rebuild'); SELECT v FROM search('1x*')",
        "DELETE FROM note; SELECT n FROM log",
        "REPLACE INTO doc SELECT 2, v, 5 FROM doc WHERE id = 1 RETURNING v",
        "REPLACE INTO doc VALUES (1, 'new', 5); SELECT v FROM doc WHERE id < 3",
        "INSERT INTO doc VALUES (1, '', 0) ON CONFLICT DO UPDATE SET n = 3 RETURNING *",
        "UPDATE doc SET id = 9 WHERE id = 1; SELECT v FROM doc WHERE id = 9",
        "UPDATE doc SET v = (SELECT v FROM doc WHERE id = 2) WHERE id = 1",
        "UPDATE doc SET v = other.v FROM doc AS other WHERE other.id = 3 - doc.id",
        "CREATE TABLE copy AS SELECT * FROM doc; SELECT * FROM copy",
        "CREATE TEMP TABLE copy AS SELECT * FROM doc WHERE id = 1; SELECT * FROM copy",
        "UPDATE doc SET n = size(v) WHERE id = 1; SELECT n FROM doc WHERE size(v) > 100",
        "UPDATE doc SET n = 7 WHERE id = 1 RETURNING v",
        "DELETE FROM doc WHERE id = 1 RETURNING *",
        "DELETE FROM doc WHERE id = 1; SELECT n FROM log",
        "UPDATE doc SET n = length(v) WHERE id = 1; SELECT n FROM doc WHERE id = 1",
        "INSERT INTO doc VALUES (1, '', 0) ON CONFLICT DO UPDATE SET n = length(v) RETURNING n",
        "INSERT INTO log SELECT * FROM doc; SELECT * FROM log ORDER BY id",
        "UPDATE doc SET v = 'new' WHERE id = 1; SELECT v FROM doc WHERE id IN (1, 2) ORDER BY id",
        "SAVEPOINT s; UPDATE doc SET v = '' WHERE id = 1; ROLLBACK TO s; SELECT v FROM doc",
        "DROP VIEW pairs; ALTER TABLE doc RENAME v TO w; SELECT w FROM doc WHERE id = 1",
        "ALTER TABLE doc ADD size AS (length(v)); SELECT size FROM doc WHERE id = 1",
        "CREATE UNIQUE INDEX once ON doc (v); UPDATE doc SET n = 7 WHERE id = 2 RETURNING n",
    ],
)
def test_later_statements_see_the_real_values(
    client: Connection, other: Connection, statements: str
) -> None:
    script = f"""{TABLE};
        CREATE TABLE log (id INTEGER PRIMARY KEY, v TEXT NOT NULL, n INTEGER);
        CREATE VIEW sizes AS SELECT id, length(v) AS size FROM doc;
        CREATE VIEW pairs AS SELECT 1 FROM doc a JOIN doc b USING (v);
        CREATE VIRTUAL TABLE search USING fts5(id, v, content = doc, content_rowid = id);
        CREATE TABLE note (id INTEGER PRIMARY KEY);
        INSERT INTO note VALUES (1);
        CREATE TRIGGER noted AFTER DELETE ON note
        BEGIN INSERT INTO log VALUES (9, '', (SELECT length(v) FROM doc WHERE id = old.id)); END;
        CREATE TRIGGER gone AFTER DELETE ON doc
        BEGIN INSERT INTO log VALUES (old.id, '', length(old.v)); END"""
    fill(other, client, script)

    with closing(sqlite3.connect(":memory:")) as plain:
        for connection in (plain, client):
            connection.create_function("size", 1, len)
        plain.executescript(script)
        plain.executemany("INSERT INTO doc VALUES (?, ?, ?)", DOCUMENTS)
        for sql in ["UPDATE doc SET n = 1 WHERE id IN (1, 2)", *statements.split(";")]:
            cursor = client.execute(sql)
            rows = cursor.fetchall() if cursor.description else []
            assert rows == plain.execute(sql).fetchall()

        client.commit()
        assert query(other, "SELECT * FROM doc") == plain.execute("SELECT * FROM doc").fetchall()


@pytest.mark.every_case
@pytest.mark.parametrize("write", [COUNT, "UPDATE doc SET n = 1 WHERE id = ? AND n < {key}"])
def test_values_that_were_needed_are_fetched_at_once_next_time(
    client: Connection, other: Connection, calls: list[events.Call], write: str
) -> None:
    fill(other, client)

    requests = []
    for key in (1, 2):
        client.execute(write.format(key=key), (key,))
        calls.clear()
        assert query(client, "SELECT * FROM doc WHERE id = ?", key) == [
            (*DOCUMENTS[key - 1][:2], 1)
        ]
        requests.append(sum(len(call.requests) for call in calls))
        client.commit()

    assert requests == [1, 0]


def test_only_some_first_statements_are_remembered(client, other, calls, monkeypatch):
    monkeypatch.setattr(large_values, "_REMEMBERED_STATEMENTS", 1)
    fill(other, client)

    requests = []
    for key, write in enumerate([COUNT, COUNT, "UPDATE doc SET n = 0 WHERE id = ?", COUNT], 1):
        client.execute(write, (key,))
        calls.clear()
        client.execute("SELECT * FROM doc WHERE id = ?", (key,))
        requests.append(sum(len(call.requests) for call in calls))
        client.commit()

    assert requests == [1, 0, 1, 1]


def test_pipelined_write_does_not_read_a_stand_in(client: Connection, other: Connection) -> None:
    fill(other, client)
    client.execute(COUNT, (1,))

    with client.pipeline():
        client.execute("UPDATE doc SET n = length(v) WHERE id = 1")

    assert query(client, "SELECT n FROM doc WHERE id = 1") == [(SIZE + 3,)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    "rule",
    [
        ", CHECK (n < 2 OR length(v) < 100)",
        ", size AS (n * length(v)) CHECK (size < 30000)",
        ", UNIQUE (v, n)",
    ],
)
def test_constraints_see_the_real_values(client: Connection, other: Connection, rule: str) -> None:
    rows = [(key, "x" * SIZE, n) for key, n in [(1, 0), (4, 2 if "UNIQUE" in rule else 0)]]
    fill(other, client, f"{TABLE[:-1]}{rule})", rows)

    client.execute(COUNT, (1,))
    with pytest.raises(IntegrityError) as raised:
        client.execute(COUNT, (1,))
    assert not isinstance(raised.value, SerializationError)


def test_change_after_a_read_is_a_conflict(client: Connection, other: Connection) -> None:
    fill(other, client)
    client.execute(COUNT, (1,))
    assert query(client, "SELECT v FROM doc WHERE id = 1") == [(DOCUMENTS[0][1],)]

    other.execute("UPDATE doc SET v = upper(v) WHERE id = 1")

    with pytest.raises(SerializationError):
        client.commit()


def test_change_before_a_read_is_seen(client: Connection, other: Connection) -> None:
    fill(other, client)
    client.execute(COUNT, (1,))

    other.execute("UPDATE doc SET v = upper(v) WHERE id = 1")

    assert query(client, "SELECT v, n FROM doc WHERE id = 1") == [(DOCUMENTS[0][1].upper(), 1)]
    client.commit()


def test_invalid_utf8_needs_a_dry_run_but_is_no_conflict(
    client: Connection, other: Connection, each_age: None
) -> None:
    fill(other, client)
    other.execute("UPDATE doc SET v = v || CAST(x'ff' AS TEXT) WHERE id = 1")
    client.execute(COUNT, (1,))

    assert query(client, "SELECT octet_length(v), n FROM doc WHERE id = 1") == [(SIZE + 4, 1)]
    client.commit()

    assert query(other, "SELECT n FROM doc WHERE id = 1") == [(1,)]


def test_column_that_was_read_is_validated_beside_a_stand_in(
    client: Connection, other: Connection
) -> None:
    fill(other, client, TABLE.replace("n INTEGER", "n"), [(*row[:2], row[1]) for row in DOCUMENTS])
    client.execute("UPDATE doc SET n = n || 'y' WHERE id = 1 RETURNING n").fetchall()

    other.execute("UPDATE doc SET n = upper(n) WHERE id = 1")

    with pytest.raises(SerializationError):
        client.commit()


def test_many_values_are_restored_in_several_requests(
    client: Connection, other: Connection, calls: list[events.Call]
) -> None:
    rows = [(key, "x" * SIZE, 0) for key in range(1, 41)]
    fill(other, client, rows=rows)
    for key in range(1, 41):
        client.execute(COUNT, (key,))
    calls.clear()

    assert query(client, "SELECT v FROM doc WHERE id = 1") == [("x" * SIZE,)]

    sizes = [request.received_bytes for call in calls for request in call.requests]
    assert max(sizes) < 20 * SIZE < sum(sizes)


def test_foreign_key_action_fires_a_trigger_that_reads_the_value(
    connect, other: Connection
) -> None:
    client = connect(foreign_keys=True)
    script = """
        CREATE TABLE owner (id INTEGER PRIMARY KEY);
        INSERT INTO owner VALUES (0), (1);
        CREATE TABLE doc (id INTEGER PRIMARY KEY, v TEXT, n REFERENCES owner ON DELETE CASCADE);
        CREATE TABLE log (id INTEGER PRIMARY KEY, size);
        CREATE TRIGGER gone AFTER DELETE ON doc
        BEGIN INSERT INTO log VALUES (old.id, length(old.v)); END"""
    fill(other, client, script)
    client.execute(COUNT, (1,))

    client.execute("DELETE FROM owner WHERE id = 1")

    assert query(client, "SELECT size FROM log WHERE id = 1") == [(SIZE + 3,)]


@pytest.mark.every_case
@pytest.mark.parametrize("ending", [b"", b"\xff"], ids=["restored", "invalid UTF-8"])
def test_write_that_is_applied_after_its_dry_run_does_not_read_a_stand_in(
    client: Connection, other: Connection, calls: list[events.Call], ending: bytes
) -> None:
    fill(other, client)
    other.execute("UPDATE doc SET v = v || CAST(? AS TEXT) WHERE id = 1", (ending,))
    client.execute(COUNT, (1,))

    # The sandbox leaves such a batch to the server, until dry runs have become expensive.
    client.executemany("UPDATE doc SET n = octet_length(v) WHERE id = ?", [(1,)] * 2001)

    for _ in range(6):
        assert query(client, "SELECT n FROM doc WHERE id = 1") == [(SIZE + 3 + len(ending),)]
    assert bool(calls[-1].dry_runs) == bool(ending)
