"""Earlier results are validated before the next result is returned, and at commit."""

import json
from contextlib import suppress
from unittest import mock

import pytest

from pyrqlite import Connection, IntegrityError, SerializationError
from pyrqlite._sandbox.transaction_sandbox import TransactionSandbox
from pyrqlite._transaction.log.statement_log import StatementLog
from pyrqlite._transaction.workspace.prefetch import FetchedPredicates
from tests.integration.driver.with_replica import nodes_only
from tests.support.clients import Connect, query
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.plain_http import send_once
from tests.support.servers import RunningServer

io_mode = sync_only  # these tests do not depend on the I/O mode
pytestmark = [
    pytest.mark.filterwarnings("ignore::pyrqlite.errors.DeterminismWarning"),
]

BALANCE = "SELECT n FROM account WHERE id = ?"
WITHDRAW = "UPDATE account SET n = n - 20 WHERE id = ?"
TRANSFER = "UPDATE account SET n = n + iif(id = 1, -30, 30) WHERE id IN (1, 2)"


@pytest.fixture(autouse=True)
def _accounts(other: Connection, fake_clock: FakeClock) -> None:
    fake_clock.be_fast()
    other.executescript("""
        CREATE TABLE account (id INTEGER PRIMARY KEY, n INTEGER CHECK (n >= 0), note);
        CREATE VIEW poorest AS SELECT id FROM account ORDER BY n, id
    """)
    other.executemany("INSERT INTO account VALUES (?, 50, '')", [(key,) for key in range(1, 100)])


@pytest.mark.parametrize(
    "sql", ["SELECT n FROM account WHERE id = 1", "SELECT max(n) FROM account"]
)
def test_read_committed_never_returns_same_counter_value_twice(connect: Connect, sql: str) -> None:
    clients = [connect(isolation_level="READ COMMITTED") for _ in range(2)]
    for client in clients:
        client.execute("UPDATE account SET n = n + 1 WHERE id = 1")
        assert query(client, sql) == [(51,)]
    clients[0].commit()
    with pytest.raises(SerializationError):
        clients[1].commit()


def test_read_committed_lets_other_rows_change(connect: Connect, other: Connection) -> None:
    client = connect(isolation_level="READ COMMITTED")
    client.execute("UPDATE account SET n = 0 WHERE id = 9")
    query(client, "SELECT * FROM poorest")
    other.execute(TRANSFER)
    client.commit()
    assert query(other, BALANCE, 9) == [(0,)]


@pytest.mark.parametrize("source", ["poorest", "(SELECT id FROM account ORDER BY n)"])
def test_subquery_order_is_validated(client: Connection, other: Connection, source: str) -> None:
    query(client, f"SELECT id FROM {source}")
    client.execute("INSERT INTO plain VALUES (1, 2)")
    other.execute(TRANSFER)
    with pytest.raises(SerializationError):
        client.commit()


def test_foreign_key_check_function_sees_own_writes(client: Connection, other: Connection) -> None:
    other.execute("CREATE TABLE child (p REFERENCES account DEFERRABLE INITIALLY DEFERRED)")
    client.execute("INSERT INTO child VALUES (0)")
    assert query(client, "SELECT count(*) FROM pragma_foreign_key_check") == [(1,)]
    client.execute("DELETE FROM child")
    client.commit()


@pytest.mark.parametrize("amount", [1, 60], ids=["count", "error"])
def test_an_old_dry_run_on_an_untracked_table_is_repeated(
    client: Connection, server: RunningServer, fake_clock: FakeClock, amount: int
) -> None:
    fake_clock.be_slow()
    with suppress(IntegrityError):
        client.execute("UPDATE account SET n = n - ? WHERE id = 1 AND n > 0", (amount,))
    client.execute("INSERT INTO plain VALUES (1, 2)")
    write = ["UPDATE account SET n = ?", 0 if amount == 1 else 70]
    send_once(server.url, "POST", "/db/execute", json.dumps([write]).encode())
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT * FROM ages",
        "SELECT * FROM poorest ORDER BY random()",
        "SELECT * FROM account",
        "DELETE FROM account WHERE id = 1 RETURNING *",
        "SELECT * FROM pragma_query_only, pragma_page_count",
    ],
)
def test_clocks_and_random_numbers_do_not_conflict(
    client: Connection, other: Connection, fake_clock: FakeClock, sql: str
) -> None:
    fake_clock.be_slow()
    other.executescript("""
        CREATE VIEW ages AS SELECT julianday('now') - n FROM account;
        CREATE TRIGGER touch AFTER UPDATE OF n ON account
        BEGIN UPDATE account SET note = julianday('now') WHERE id = new.id; END
    """)
    client.execute(TRANSFER)
    query(client, sql)
    query(client, "SELECT * FROM poorest")
    client.commit()
    assert query(other, BALANCE, 2) == [(80,)]


@pytest.mark.parametrize("reads", [1, 50])
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT n FROM account WHERE id = 2",
        "UPDATE account SET note = 1 WHERE id = 2 RETURNING n",
        "DELETE FROM account WHERE id = 2 AND n = 80",
        "SELECT json(iif(n = 80, '{', '1')) FROM account WHERE id = 2",
    ],
)
def test_half_a_transfer_is_never_shown(
    client: Connection, other: Connection, sql: str, reads: int, has_replica: bool
) -> None:
    client.execute("BEGIN")
    for key in (1, *range(3, reads)):
        query(client, BALANCE, key)
    other.execute(TRANSFER)
    if has_replica and not sql.startswith("DELETE"):  # the replica still has the earlier state
        assert query(client, sql) == [("1" if "json" in sql else 50,)]
    else:
        with pytest.raises(SerializationError):
            client.execute(sql)


def test_reads_in_implicit_transaction_do_not_fail(client: Connection, other: Connection) -> None:
    query(client, BALANCE, 1)
    other.execute(TRANSFER)
    assert query(client, BALANCE, 2) == [(80,)]


@nodes_only  # counts requests
def test_a_read_validates_in_its_own_small_request(client: Connection, other: Connection) -> None:
    client.execute("BEGIN")
    query(client, BALANCE, 1)
    other.execute("UPDATE account SET note = 'not read' WHERE id = 1")
    query(client, BALANCE, 2)
    sent = count_requests(client)
    for key in range(10, 90):
        other.execute("UPDATE account SET n = n + 1 WHERE id = 99")
        query(client, BALANCE, key)
    client.commit()
    # The clients share a transport, which also runs node discovery after a second.
    requests = [request for request in sent.requests if request.path.startswith("/db/")]
    assert [request.path for request in requests] == ["/db/execute", "/db/query"] * 80
    assert len({len(request.body or b"") for request in requests[135::2]}) == 1


@pytest.mark.usefixtures("without_sandbox")
def test_one_dry_run_validates_all(client: Connection, other: Connection) -> None:
    query(client, BALANCE, 9)
    for key in range(1, 6):
        client.execute("UPDATE account SET n = n + 1 WHERE id = ?", (key,))
        client.execute("SAVEPOINT s")
        client.execute("UPDATE account SET n = n * 2 WHERE id = ?", (key,))
        assert query(client, BALANCE, key) == [(102,)]
        with client.pipeline():
            client.execute("UPDATE account SET n = -1")
        client.execute("ROLLBACK TO s")
    other.execute("UPDATE account SET note = 'not read'")
    sent = count_requests(client)
    client.commit()
    assert sent.paths == ["/db/execute", "/db/query", "/db/request", "/db/execute"]


@pytest.mark.usefixtures("without_sandbox")
@pytest.mark.parametrize(
    ("sql", "replays"),
    [
        ("SELECT * FROM t LEFT JOIN u ON u.id = t.a WHERE EXISTS (SELECT 1 FROM k) LIMIT 3", 0),
        ("INSERT INTO u (name) VALUES ('a') ON CONFLICT (name) DO UPDATE SET n = 1 RETURNING *", 0),
        ("CREATE INDEX by_n ON account (n)", 0),
        ("SELECT * FROM poorest", 1),
        ("SELECT rowid FROM plain", 1),
        ("SELECT * FROM t JOIN u USING (id)", 1),
        ("DELETE FROM account WHERE id = (SELECT id FROM account LIMIT 1)", 1),
    ],
)
@nodes_only  # counts requests
def test_only_unusual_statements_are_replayed(client: Connection, sql: str, replays: int) -> None:
    client.execute("INSERT INTO u (name) VALUES ('makes the table of keys')")
    client.commit()
    client.execute("INSERT INTO t (id) VALUES (1)")
    client.execute(sql)
    sent = count_requests(client)
    client.commit()
    assert sent.paths == ["/db/request"] * replays + ["/db/execute"]


def test_replay_catches_conflict_missed_by_analysis(
    client: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.execute(TRANSFER)
    monkeypatch.setattr(StatementLog, "has_changed", lambda *_: False)
    query(client, "SELECT * FROM poorest")
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.parametrize(
    ("write", "runs"),
    [
        ("INSERT INTO plain VALUES ('later', 1)", 1),
        ("CREATE INDEX later ON plain (x)", 1),
        ("WITH c AS (SELECT 1) INSERT INTO plain VALUES ('later', (SELECT rowid FROM plain))", 2),
    ],
)
@nodes_only  # counts requests
def test_replay_skips_later_writes_unless_they_are_unusual(
    client: Connection, write: str, runs: int
) -> None:
    query(client, "SELECT * FROM poorest")
    client.execute(write)
    sent = count_requests(client)
    client.commit()
    assert sum(b"later" in (request.body or b"") for request in sent.requests) == runs


@pytest.mark.parametrize(
    ("write", "rival"),
    [
        ("UPDATE u SET n = n + 1 WHERE id = 1", "DELETE FROM u"),
        ("UPDATE u SET n = n + 1 WHERE id = 1 RETURNING n", "UPDATE u SET n = 5"),
        ("INSERT INTO u VALUES (2, 'b', 0)", "INSERT INTO u VALUES (3, 'b', 0)"),
        ("CREATE UNIQUE INDEX by_n ON u (n)", "INSERT INTO u VALUES (3, 'b', 0)"),
    ],
)
def test_write_that_the_replay_skips_still_conflicts(
    client: Connection, other: Connection, write: str, rival: str
) -> None:
    other.execute("INSERT INTO u VALUES (1, 'a', 0)")
    query(client, "SELECT * FROM poorest")
    client.execute(WITHDRAW, [1])
    client.execute(write)
    other.execute(rival)

    with pytest.raises(SerializationError):
        client.commit()
    assert query(other, BALANCE, 1) == [(50,)]


def test_observed_rowid_is_replayed(client: Connection, other: Connection) -> None:
    client.execute("INSERT INTO plain VALUES (1, 2)")
    assert (
        query(client, "SELECT last_insert_rowid()")
        == query(client, "SELECT rowid FROM plain")
        == [(1,)]
    )
    client.commit()
    assert query(other, "SELECT * FROM plain") == [(1, 2)]


def test_a_block_after_a_read_shows_one_state(client: Connection, other: Connection) -> None:
    query(client, BALANCE, 9)
    with suppress(SerializationError), client.transaction():
        query(client, BALANCE, 1)
        other.execute(TRANSFER)
        assert query(client, BALANCE, 2) == [(50,)]


def test_a_key_that_was_taken_is_not_free_in_a_dry_run(
    client: Connection, other: Connection
) -> None:
    other.execute("CREATE TABLE tag (name TEXT PRIMARY KEY)")
    other.execute("INSERT INTO tag VALUES ('a')")
    client.execute("BEGIN")
    with pytest.raises(IntegrityError):
        client.execute("INSERT INTO tag VALUES ('a')")
    other.execute("CREATE TABLE new (x)")  # the workspace has an old schema now
    other.execute("DELETE FROM tag")
    with pytest.raises(SerializationError):
        client.execute("INSERT INTO tag VALUES ('a')")


@nodes_only  # counts requests
def test_a_migration_is_replayed_once(client: Connection) -> None:
    for number in range(10):
        client.execute(f"CREATE TABLE new{number} (id INTEGER PRIMARY KEY, n)")
        client.execute(f"INSERT INTO new{number} VALUES (0, 0)")
        client.execute(f"INSERT INTO new{number} SELECT id, n FROM account")
        query(client, f"PRAGMA table_info(new{number})")
    sent = count_requests(client)
    client.commit()
    assert sent.paths == ["/db/request", "/db/execute"]


def test_read_committed_validates_counter_read_in_undone_savepoint(connect: Connect) -> None:
    clients = [connect(isolation_level="READ COMMITTED") for _ in range(2)]
    for client in clients:
        client.execute("UPDATE account SET n = n + 1 WHERE id = 1")
        client.execute("SAVEPOINT attempt")
        assert query(client, BALANCE, 1) == [(51,)]
        client.execute("ROLLBACK TO attempt")
    clients[0].commit()
    with pytest.raises(SerializationError):
        clients[1].commit()


@pytest.mark.parametrize("columns", ["name", "name TEXT PRIMARY KEY"])
def test_read_committed_never_returns_same_rowid_twice(
    columns: str, connect: Connect, other: Connection
) -> None:
    other.execute(f"CREATE TABLE tag ({columns})")
    client = connect(isolation_level="READ COMMITTED")
    client.execute("INSERT INTO tag VALUES ('mine')")
    assert query(client, "SELECT rowid FROM tag WHERE name = 'mine'") == [(1,)]
    other.execute("INSERT INTO tag VALUES ('theirs')")
    with pytest.raises(SerializationError):
        client.commit()


def test_a_slow_increment_is_not_run_again(
    client: Connection, other: Connection, fake_clock: FakeClock
) -> None:
    fake_clock.be_slow()
    client.execute(WITHDRAW, (1,))
    other.execute(WITHDRAW, (1,))
    with mock.patch.object(TransactionSandbox, "run", side_effect=AssertionError):
        client.commit()
    assert query(other, BALANCE, 1) == [(10,)]


@pytest.mark.parametrize(
    "change",
    ["DELETE FROM account", "UPDATE account SET note = -id", "UPDATE account SET n = 30"],
    ids=["row", "unique value", "check"],
)
def test_slow_increment_detects_external_writes(
    client: Connection,
    other: Connection,
    server: RunningServer,
    fake_clock: FakeClock,
    change: str,
) -> None:
    fake_clock.be_slow()
    other.executescript("UPDATE account SET note = id; CREATE UNIQUE INDEX notes ON account (note)")
    client.execute(WITHDRAW, (1,))
    assert client.execute("UPDATE account SET n = n - 20 WHERE note = 1").rowcount == 1
    send_once(server.url, "POST", "/db/execute", json.dumps([change]).encode())
    with pytest.raises(SerializationError):
        client.commit()


@nodes_only  # reads another connection's later write
def test_an_increment_does_not_fetch_other_rows_again(
    client: Connection, other: Connection
) -> None:
    client.execute(WITHDRAW, (1,))
    other.execute(WITHDRAW, (1,))
    with mock.patch.object(FetchedPredicates, "refetch", side_effect=AssertionError):
        client.execute(WITHDRAW, (2,))
    assert query(client, BALANCE, 1) == [(10,)]
    client.commit()


def test_failed_write_does_not_hide_read_skew(client: Connection, other: Connection) -> None:
    with pytest.raises(IntegrityError):
        client.execute("INSERT INTO account VALUES (9, 0, '')")

    balances = query(client, BALANCE, 1)
    other.execute(TRANSFER)

    with suppress(SerializationError):
        balances += query(client, BALANCE, 2)
        client.commit()
        assert balances == [(50,), (50,)]


def test_rowcount_of_do_nothing_is_validated(client: Connection, other: Connection) -> None:
    """Applications use this rowcount to handle a message only once."""
    # The trigger's random value keeps the INSERT out of the sandbox.
    other.executescript("""
        CREATE TABLE inbox (id TEXT PRIMARY KEY, body);
        CREATE TRIGGER logged AFTER INSERT ON inbox BEGIN INSERT INTO plain (x) VALUES (random()); END
    """)
    receive = "INSERT INTO inbox VALUES (?, ?) ON CONFLICT DO NOTHING"
    with client:
        assert client.execute(receive, ("first", "mine")).rowcount == 1

    assert client.execute(receive, ("second", "mine")).rowcount == 1
    other.execute(receive, ("second", "theirs"))

    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.usefixtures("without_sandbox")
@pytest.mark.parametrize(
    ("on_table", "on_insert"),
    [
        ("ON CONFLICT IGNORE", ""),
        (
            "",
            "ON CONFLICT DO UPDATE SET version = excluded.version WHERE version < excluded.version",
        ),
    ],
    ids=["constraint", "upsert"],
)
def test_rowcount_of_insert_that_may_skip_its_row_is_validated(
    client: Connection, other: Connection, on_table: str, on_insert: str
) -> None:
    other.execute(f"CREATE TABLE page (name TEXT PRIMARY KEY {on_table}, version)")
    save = f"INSERT INTO page VALUES (?, ?) {on_insert}"

    assert client.execute(save, ("home", 1)).rowcount == 1
    other.execute(save, ("home", 2))

    with pytest.raises(SerializationError):
        client.commit()


def test_phantom_in_generated_column_index_conflicts(client: Connection, other: Connection) -> None:
    """The UPDATE moves a row into the index range without naming the indexed column."""
    other.executescript("""
        CREATE TABLE booking (id INTEGER PRIMARY KEY, data TEXT, room TEXT AS (data ->> 'room'));
        CREATE INDEX by_room ON booking (room);
        INSERT INTO booking VALUES (1, json_object('room', 'red'))
    """)
    assert query(client, "SELECT count(*) FROM booking WHERE room = 'blue'") == [(0,)]
    client.execute("INSERT INTO plain VALUES (1, 2)")

    other.execute("UPDATE booking SET data = ? WHERE id = 1", ['{"room": "blue"}'])

    with pytest.raises(SerializationError):
        client.commit()


@nodes_only  # reads another connection's later write
def test_inserted_row_is_not_seen_with_rows_of_its_duplicate(
    client: Connection, other: Connection
) -> None:
    client.execute("BEGIN")
    client.execute("INSERT INTO u (id, name) VALUES (1, 'ann')")

    with other.transaction():
        other.execute("INSERT INTO u (id, name) VALUES (2, 'ann')")
        other.execute("INSERT INTO t VALUES (1, 0, 'ann')")

    with pytest.raises(SerializationError):
        client.execute("SELECT b FROM t WHERE id = 1")


def test_upsert_after_concurrent_increment_loses_nothing(
    client: Connection, other: Connection
) -> None:
    upsert = "INSERT INTO account VALUES (?, 0, '') ON CONFLICT (id) DO UPDATE SET n = n + 1"
    client.execute(upsert, (1,))
    other.execute(upsert, (1,))

    assert client.execute(upsert, (2,)).rowcount == 1
    client.commit()

    assert query(other, "SELECT n FROM account WHERE id <= 2 ORDER BY id") == [(52,), (51,)]


@pytest.mark.parametrize("changed", [1, 2, 3])
def test_large_reads_are_all_rechecked_for_writes_of_other_drivers(
    server: RunningServer,
    client: Connection,
    other: Connection,
    fake_clock: FakeClock,
    changed: int,
) -> None:
    """The results are too large to recheck in one request."""
    other.execute("UPDATE account SET note = printf('%.*c', 1200000, 'x') WHERE id <= 3")
    fake_clock.be_slow()
    for key in (1, 2, 3):
        query(client, "SELECT n, note FROM account WHERE id = ?", key)
    client.execute("INSERT INTO plain VALUES ('total', 150)")

    write = f"UPDATE account SET n = 0 WHERE id = {changed}"
    send_once(server.url, "POST", "/db/execute", json.dumps([write]).encode())

    with pytest.raises(SerializationError):
        client.commit()
