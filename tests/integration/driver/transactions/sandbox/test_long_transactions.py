"""Transactions with DDL, generated keys or large tables match SQLite without resending writes."""

import gc
import random
import sqlite3
import weakref
from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import Any
from unittest import mock

import pytest

from pyrqlite import (
    Connection,
    DatabaseError,
    PerformanceWarning,
    SerializationError,
)
from pyrqlite._plan.conflicts.predicate import Predicate
from pyrqlite._protocol.messages import WireResult
from pyrqlite._sandbox.transaction_sandbox import TransactionSandbox
from pyrqlite._transaction.workspace.predicate_queries import unpack_predicates
from pyrqlite.events import Call
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only
from tests.support.meter import Counting, count_requests
from tests.support.servers import RunningServer, empty_url

io_mode = sync_only

SETUP = """
CREATE TABLE old (id INTEGER PRIMARY KEY, a UNIQUE);
CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT, a UNIQUE);
CREATE TABLE child (id INTEGER PRIMARY KEY, a REFERENCES old(a) ON DELETE CASCADE);
CREATE TABLE log (a);
CREATE TRIGGER noted AFTER DELETE ON child BEGIN INSERT INTO log VALUES (1); END;
INSERT INTO old VALUES (1, 1), (5, 2), (9, NULL);
INSERT INTO counted(a) VALUES (1), (2);
INSERT INTO child(a) VALUES (1);
"""


@pytest.fixture(
    params=[
        "embedded",
        *(pytest.param(kind, marks=pytest.mark.rqlited) for kind in ("rqlited", "fk")),
    ]
)
def server(request: pytest.FixtureRequest) -> RunningServer:
    """Each kind of server, and rqlited with -fk."""
    fixtures = {"embedded": "embedded_server", "rqlited": "rqlited_node", "fk": "rqlited_with_keys"}
    url = empty_url(request, fixtures[request.param])
    return RunningServer("embedded" if request.param == "embedded" else "rqlited", url)


@pytest.fixture
def oracle(other: Connection) -> Iterator[sqlite3.Connection]:
    """A plain SQLite connection in a transaction, with the same tables as the server."""
    other.executescript(SETUP)
    with closing(
        sqlite3.connect(":memory:", isolation_level=None, cached_statements=0)
    ) as database:
        database.execute(f"PRAGMA foreign_keys = {query(other, 'PRAGMA foreign_keys')[0][0]}")
        database.executescript(f"{SETUP} BEGIN")
        yield database


def result_of(connection: Any, sql: str) -> Any:
    try:
        cursor = connection.execute(sql)
        rows = cursor.fetchall() if cursor.description else []
    except (DatabaseError, sqlite3.Error) as error:
        return "conflict" if isinstance(error, SerializationError) else "error"
    return rows, sql.startswith(("INSERT", "UPDATE", "DELETE")) and cursor.rowcount


def compare(client: Connection, oracle: sqlite3.Connection, statements: Sequence[str]) -> None:
    for place, sql in enumerate(statements):
        assert result_of(client, sql) == result_of(oracle, sql), "\n".join(statements[: place + 1])


def dry_runs(recorder: Counting) -> int:
    return sum(
        b"pyrqlite:abort" in request.body
        for request in recorder.requests
        if isinstance(request.body, bytes)
    )


TEMPLATES = (
    "CREATE TABLE {0} (id INTEGER PRIMARY KEY, a REFERENCES old(a))",
    "CREATE TABLE IF NOT EXISTS {0} (id INTEGER PRIMARY KEY AUTOINCREMENT, a NOT NULL)",
    "CREATE TABLE {0} AS SELECT * FROM {1}",
    "CREATE INDEX IF NOT EXISTS {0}_a ON {0}(a)",
    "CREATE UNIQUE INDEX {0}_u ON {0}(a)",
    "CREATE VIEW v AS SELECT a FROM {0}",
    "CREATE TRIGGER {0}_{1} AFTER INSERT ON {0} BEGIN DELETE FROM {1} WHERE a = {2}; END",
    "ALTER TABLE {0} ADD COLUMN b NOT NULL DEFAULT 1",
    "ALTER TABLE {0} ADD COLUMN c CHECK (a > 1)",
    "ALTER TABLE {0} RENAME TO {1}",
    "DROP TABLE {0}",
    "INSERT INTO {0}(a) VALUES ({2}) RETURNING id",
    "INSERT OR IGNORE INTO {0}(a) VALUES (1), ({2})",
    "INSERT INTO {0}(a) SELECT a FROM {1} ORDER BY a",
    "INSERT INTO {0}(a) SELECT a FROM v ORDER BY a",
    "UPDATE {0} SET b = {2} WHERE b = 1",
    "DELETE FROM {0} WHERE id > {2}",
    "SELECT rowid, * FROM {0} ORDER BY 1",
    "SELECT count(*) FROM {0} WHERE a = {2}",
    "SELECT count(*) FROM child UNION ALL SELECT count(*) FROM log",
    "SAVEPOINT s",
    "ROLLBACK TO s",
)
NAMES = ("old", "counted", "made", "later")


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.slow
def test_random_migrations(client: Connection, oracle: sqlite3.Connection, seed: int) -> None:
    chance = random.Random(seed)
    statements = [
        template.format(*chance.choices(NAMES, k=2), chance.randrange(7))
        for template in chance.choices(TEMPLATES, k=40)
    ]
    reads = [f"SELECT * FROM {name} ORDER BY 1, 2" for name in NAMES]
    compare(client, oracle, [TEMPLATES[seed % 3].format("made", "old"), *statements, *reads])
    client.commit()
    compare(client, oracle, reads)


def test_setup_is_sent_once(client: Connection, oracle: sqlite3.Connection) -> None:
    recorder = count_requests(client)
    compare(
        client,
        oracle,
        [
            "CREATE TABLE ticket (id INTEGER PRIMARY KEY AUTOINCREMENT, title TEXT CHECK (title <> ''))",
            "CREATE TABLE wiki (name TEXT, version INT, UNIQUE (name, version))",
            "CREATE TRIGGER page AFTER INSERT ON ticket BEGIN INSERT INTO wiki VALUES (new.id, 1); END",
            "INSERT INTO ticket(title) VALUES ('a'), ('b') RETURNING *",
            "INSERT INTO ticket(title) VALUES ('')",
            "INSERT INTO wiki SELECT '1', 1 + coalesce(max(version), 0) FROM wiki WHERE name = '1'",
            "SELECT last_insert_rowid()",
            "INSERT INTO old(a) VALUES (7) RETURNING id",
            "SELECT * FROM old JOIN ticket USING (id)",
            "CREATE TABLE rebuilt (id INTEGER PRIMARY KEY, title TEXT NOT NULL)",
            "INSERT INTO rebuilt SELECT * FROM ticket",
            "DROP TABLE ticket",
            "ALTER TABLE rebuilt RENAME TO ticket",
        ],
    )
    assert (
        client.executemany("INSERT INTO ticket(title) VALUES (?)", [("c",), ("d",)]).rowcount == 2
    )
    observed = query(client, "SELECT * FROM ticket")
    client.commit()
    assert dry_runs(recorder) == 0
    assert query(client, "SELECT * FROM ticket") == observed == list(enumerate("abcd", 1))


@pytest.mark.parametrize("count", [2, 1500])
def test_dry_run_after_keys_from_the_sandbox(client: Connection, count: int) -> None:
    client.execute("CREATE TABLE made (id INTEGER PRIMARY KEY AUTOINCREMENT, a UNIQUE)")
    client.executemany(
        "INSERT OR IGNORE INTO made(a) VALUES (?)", [(n // 2,) for n in range(count)]
    )
    key = client.execute("INSERT INTO made(a) VALUES (-1)").lastrowid
    assert query(client, "SELECT seq FROM sqlite_sequence WHERE name = 'made'") == [(key,)]


@pytest.mark.usefixtures("oracle")
def test_log_keeps_one_parsed_form_of_an_insert(client: Connection) -> None:
    client.execute("INSERT INTO counted(a) VALUES (3)")
    assert client._session.transaction is not None
    [write] = client._session.transaction.log.writes
    assert write.bound_plan is not None
    assert write.plan.sandbox is write.bound_plan.plan


@pytest.mark.every_case
@pytest.mark.usefixtures("oracle")
def test_commit_frees_the_workspace(client: Connection) -> None:
    gc.disable()  # the fetched rows must not wait for the cycle collector
    try:
        # In the sandbox, the foreign key fails until the parent row has been fetched.
        client.execute("UPDATE child SET a = 2 WHERE id = 1")
        assert client._session.transaction is not None
        workspace = weakref.ref(client._session.transaction.workspace)
        client.commit()
        assert workspace() is None
    finally:
        gc.enable()


def test_schema_is_read_only_after_related_ddl(
    client: Connection, oracle: sqlite3.Connection
) -> None:
    insert_version = "INSERT INTO version VALUES (1)"
    with mock.patch.object(
        TransactionSandbox,
        "describe_after",
        autospec=True,
        side_effect=TransactionSandbox.describe_after,
    ) as describe:
        compare(
            client,
            oracle,
            ["CREATE TABLE version (n)", insert_version, "CREATE TABLE made (a)", insert_version],
        )
    assert describe.call_count == 1
    trigger = "CREATE TRIGGER clear AFTER INSERT ON version BEGIN DELETE FROM counted; END"
    compare(
        client, oracle, [trigger, "CREATE TABLE later (a)", insert_version, "SELECT * FROM counted"]
    )


def test_recording_versions_needs_one_dry_run_in_all(client: Connection, calls: list[Call]) -> None:
    """Each dry run repeats all earlier statements, so one for each revision would be quadratic."""
    client.execute("CREATE TABLE version (n)")
    client.commit()
    calls.clear()

    with client.migration():
        client.execute("CREATE TABLE origin AS SELECT sqlite_version() AS release")
        for number in range(5):
            client.execute(f"CREATE TABLE made{number} (a)")
            client.execute("INSERT INTO version VALUES (?)", [number])
    client.commit()

    assert sum(len(call.dry_runs) for call in calls) == 1
    assert query(client, "SELECT count(*) FROM version") == [(5,)]


def test_filling_a_new_column(client: Connection, oracle: sqlite3.Connection) -> None:
    compare(
        client, oracle, ["ALTER TABLE old ADD COLUMN b DEFAULT 3", "CREATE INDEX old_b ON old(b)"]
    )
    recorder = count_requests(client)
    compare(
        client,
        oracle,
        ["UPDATE old SET b = b + a WHERE id = 5 RETURNING *", "SELECT * FROM old WHERE b = 3"],
    )
    assert dry_runs(recorder) == 0


def test_rows_that_drop_table_deletes(client: Connection, oracle: sqlite3.Connection) -> None:
    compare(client, oracle, ["DROP TABLE old", "SELECT * FROM child", "SELECT * FROM log"])


@pytest.mark.parametrize(
    "sql", ["SELECT * FROM made", "INSERT INTO made DEFAULT VALUES", "INSERT INTO t DEFAULT VALUES"]
)
def test_results_after_ddl_are_validated(client: Connection, other: Connection, sql: str) -> None:
    create = "CREATE TABLE IF NOT EXISTS made (id INTEGER PRIMARY KEY)"
    client.execute(create)
    client.execute(sql)
    if "made" in sql:
        other.execute(create)
    other.execute(f"INSERT INTO {'made' if 'made' in sql else 't'} (id) VALUES (7)")
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.parametrize("table", ["old", "counted"])
def test_upserts_get_the_keys_of_sqlite(
    connect: Connect, oracle: sqlite3.Connection, table: str
) -> None:
    one = connect(autocommit=None, isolation_level="DEFERRED")
    recorder = count_requests(one)
    for n in range(6):
        statements = [
            f"INSERT OR IGNORE INTO {table}(a) VALUES ({n}), ({n + 1}) RETURNING id",
            f"INSERT INTO {table}(a) VALUES ({2 * n}) ON CONFLICT (a) DO UPDATE SET a = a RETURNING id",
            f"INSERT INTO {table}(a) VALUES ({100 + n}) RETURNING id",
            f"DELETE FROM {table} WHERE id > {5 + 3 * n}",
        ]
        compare(one, oracle, statements)
    one.commit()
    assert dry_runs(recorder) == 0
    compare(one, oracle, [f"SELECT * FROM {table} ORDER BY id"])


@pytest.mark.parametrize("is_committed", [True, False])
def test_dry_runs_end_when_a_fetch_is_cheaper(client: Connection, is_committed: bool) -> None:
    client.execute("CREATE TABLE made (id INTEGER PRIMARY KEY, a, b)")
    client.executemany("INSERT INTO made(a, b) VALUES (?, ?)", [(0, "],\n[" * 20)] * 5000)
    if is_committed:
        client.commit()
    recorder = count_requests(client)
    client.execute("UPDATE made SET a = 1")
    client.execute("SAVEPOINT s")
    for n in range(1, 30):
        client.execute("UPDATE made SET a = a + 1 WHERE id = ?", (n,))
        assert query(client, "SELECT sum(a) FROM made") == [(5000 + n,)]
    client.execute("ROLLBACK TO s")
    assert query(client, "SELECT sum(a) FROM made") == [(5000,)]
    client.commit()
    assert 0 < dry_runs(recorder) < 10


def test_a_large_fetch_lets_other_tasks_run() -> None:
    result = WireResult(["r"], [""], [[",\n".join(['[1,"some text"]'] * 100_000)]], 0, 0, None)
    assert len(list(unpack_predicates([[Predicate("t")]], [result]))) > 5


def test_one_warning_names_the_cause(client: Connection) -> None:
    client.execute("INSERT OR ROLLBACK INTO plain VALUES (1, 1)")
    client.executemany("INSERT INTO plain (x) VALUES (?)", [(n,) for n in range(5000)])
    with pytest.warns(
        PerformanceWarning, match="SELECT x.*earlier write.*INSERT OR.*ROLLBACK or FAIL"
    ) as caught:
        assert all(query(client, "SELECT x FROM plain LIMIT 1") for _ in range(25))
    assert len(caught) == 1


def larger_limits() -> Any:
    """Raise the fetch limits as many dry runs would. The workspace then replays its skipped writes."""
    return mock.patch("pyrqlite._transaction.workspace.workspace.scale_for", return_value=4)


def test_deferred_violation_stays_when_limits_grow(
    client: Connection, oracle: sqlite3.Connection
) -> None:
    compare(client, oracle, ["PRAGMA defer_foreign_keys = ON", "INSERT INTO child VALUES (5, 77)"])
    with larger_limits():
        compare(client, oracle, ["SELECT * FROM child", "DELETE FROM child WHERE id = 5"])
    client.commit()


@pytest.mark.parametrize("column", ["TEXT DEFAULT 1.50", "varchar(9) DEFAULT -0.10"])
def test_added_column_default_matches_server(
    client: Connection, oracle: sqlite3.Connection, column: str
) -> None:
    update = "UPDATE old SET a = 7 WHERE id = 5"
    compare(client, oracle, [f"ALTER TABLE old ADD b {column}", update])
    observed = query(client, "SELECT * FROM old")  # the result depends on the SQLite version
    client.commit()
    assert query(client, "SELECT * FROM old") == observed


@pytest.mark.filterwarnings("ignore::pyrqlite.errors.DeterminismWarning")
@pytest.mark.parametrize("clock", ["CURRENT_TIMESTAMP", "julianday('NOW')", "strftime('%f')"])
def test_clock_in_trigger_does_not_conflict(
    client: Connection, other: Connection, oracle: sqlite3.Connection, clock: str
) -> None:
    other.execute(f"CREATE TRIGGER g AFTER UPDATE ON old BEGIN INSERT INTO log SELECT {clock}; END")
    with mock.patch("pyrqlite._sandbox.callbacks._call", side_effect=range(99)):
        client.execute("UPDATE old SET a = 7 WHERE id = 5")
        stored = query(client, "SELECT * FROM log")
        client.executemany("INSERT INTO counted VALUES (?, NULL)", [(n,) for n in range(9, 2100)])
        with larger_limits():
            assert query(client, "SELECT * FROM log") == stored
    client.commit()


@pytest.mark.filterwarnings("ignore::pyrqlite.errors.DeterminismWarning")
def test_clock_in_a_check_is_an_error(client: Connection, oracle: sqlite3.Connection) -> None:
    create = "CREATE TABLE made (born CHECK (born < date('now')))"
    compare(client, oracle, [create, "INSERT INTO made VALUES ('2000-01-01')"])
    client.commit()
