"""Schema changes and restores by clients that do not use this driver."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite import Connection, ProgrammingError, SerializationError, run_transaction
from pyrqlite._plan.conflicts.schema_fingerprint import fingerprint, with_children
from tests.integration.driver.with_replica import nodes_only
from tests.support.canned_nodes import LocalNode
from tests.support.clients import Connect, query, write_by_queue
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import sync_only
from tests.support.plain_http import PlainClient
from tests.support.servers import RunningServer

io_mode = sync_only  # these tests do not depend on the I/O mode


@pytest.fixture
def shell(server: RunningServer, fake_clock: FakeClock) -> Iterator[PlainClient]:
    """A plain HTTP client. Commits skip rechecking reads, so the commit request must detect changes."""
    fake_clock.be_fast()
    with PlainClient(server.url) as client:
        yield client


def run(shell: PlainClient, sql: str) -> None:
    assert "error" not in shell.send("POST", "/db/execute", json.dumps([sql]).encode()).text


@pytest.mark.parametrize(
    ("definition", "read"),
    [
        ("CREATE TRIGGER copied AFTER DELETE ON t BEGIN DELETE FROM plain; END", "plain"),
        ("CREATE TABLE c (t REFERENCES t ON DELETE CASCADE); INSERT INTO c VALUES (1)", "c"),
    ],
    ids=["trigger", "cascade"],
)
def test_block_sees_side_effects_added_by_external_ddl(
    fk_server: str, definition: str, read: str
) -> None:
    with closing(pyrqlite.connect(fk_server)) as one, PlainClient(fk_server) as shell:
        one.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY); CREATE TABLE plain (x)")
        with one:  # the schema is cached after this
            one.execute("INSERT INTO t VALUES (1)")
            one.execute("INSERT INTO plain VALUES (1)")
        run(shell, definition)
        seen = []

        def delete_and_look(connection: Connection) -> None:
            connection.execute("DELETE FROM t WHERE id = 1")
            seen.append(query(connection, f"SELECT * FROM {read}"))

        run_transaction(one, delete_and_look)
        assert seen == [[]]


@pytest.mark.parametrize("is_dry_run", [False, True])
def test_block_never_sees_two_sets_of_columns(
    client: Connection, shell: PlainClient, request: pytest.FixtureRequest, is_dry_run: bool
) -> None:
    if is_dry_run:
        request.getfixturevalue("without_sandbox")
    client.executescript(
        "CREATE TABLE tag (id INT PRIMARY KEY, name); INSERT INTO tag VALUES (1, 'a')"
    )
    client.execute("BEGIN")
    assert query(client, "UPDATE tag SET name = 'b' WHERE id = 1 RETURNING *") == [(1, "b")]
    run(shell, "ALTER TABLE tag ADD color")
    sql = "SELECT * FROM tag WHERE id = 2"
    if client.replica and not is_dry_run:  # the replica still has the earlier schema
        assert len(client.execute(sql).description or ()) == 2
        sql = "COMMIT"
    with pytest.raises(SerializationError):
        client.execute(sql)
    client.rollback()


def test_dropped_index_is_not_enforced_before_first_commit(fk_server: str) -> None:
    """Before the first commit there is no version table, so the clock cannot reveal a schema change."""
    with PlainClient(fk_server) as shell, closing(pyrqlite.connect(fk_server)) as client:
        run(shell, "CREATE TABLE tag (id INT PRIMARY KEY, name); INSERT INTO tag VALUES (1, 'a')")
        run(shell, "CREATE UNIQUE INDEX named ON tag (name)")
        assert query(client, "SELECT name FROM tag") == [("a",)]
        client.rollback()
        run(shell, "DROP INDEX named")
        assert client.execute("INSERT INTO tag VALUES (2, 'a')").rowcount == 1
        client.rollback()


@pytest.mark.parametrize("table", ["new", "plain"])
@pytest.mark.parametrize("way", ["returning", "many", "queue", "script", "transaction"])
def test_new_default_is_evaluated_on_client(
    way: str, table: str, connect: Connect, shell: PlainClient
) -> None:
    client = connect(autocommit=True, clock=lambda: 0)
    client.execute("INSERT INTO plain VALUES (1, 1)")
    run(shell, f"DROP TABLE plain; CREATE TABLE {table.upper()} (x, y DEFAULT CURRENT_DATE)")
    insert = f"INSERT INTO {table} (x) VALUES (1)"
    if way == "returning":
        client.execute(f"{insert} RETURNING x")
    elif way == "many":
        client.executemany(insert, [()])
    elif way == "queue":
        write_by_queue(client, insert)
    elif way == "script":
        client.executescript(insert)
    else:
        run_transaction(client, lambda connection: connection.execute(insert))
    assert query(client, f"SELECT * FROM {table}") == [(1, "1970-01-01")]


@pytest.mark.parametrize(
    "change",
    [
        "CREATE TRIGGER skip BEFORE INSERT ON T BEGIN SELECT RAISE(IGNORE); END",
        "CREATE UNIQUE INDEX by_a ON t (a)",
        "ALTER TABLE t RENAME b TO c",
    ],
)
def test_schema_change_fails_commit(change: str, client: Connection, shell: PlainClient) -> None:
    client.execute("INSERT INTO t (a) VALUES (1)")
    run(shell, change)
    with pytest.raises(SerializationError, match="schema"):
        client.commit()


@pytest.mark.parametrize(
    "look", ["PRAGMA table_info(plain)", "SELECT 1 FROM sqlite_master WHERE name = 'plain'"]
)
def test_dropped_table_is_detected_and_can_be_recreated(
    look: str, client: Connection, shell: PlainClient
) -> None:
    query(client, "SELECT * FROM plain")
    client.commit()
    run(shell, "DROP TABLE plain")
    assert query(client, look) == []
    client.execute("CREATE TABLE plain (z)")
    client.commit()
    assert query(client, "SELECT z FROM plain") == []


def test_insert_succeeds_after_column_with_default_is_dropped(
    client: Connection, shell: PlainClient
) -> None:
    run(shell, "CREATE TABLE new (x CHECK (x), y DEFAULT CURRENT_DATE)")
    insert = "INSERT INTO new (x) VALUES (1)"
    run_transaction(client, lambda connection: connection.execute(insert))
    run(shell, "ALTER TABLE new DROP y")
    run_transaction(client, lambda connection: connection.execute(insert))
    assert query(client, "SELECT * FROM new") == [(1,), (1,)]


@pytest.mark.parametrize("name", ["x'41'", "why?; -- :a", "returning time('now')", "Größe\n"])
def test_any_name_has_a_fingerprint(name: str, connect: Connect, shell: PlainClient) -> None:
    client = connect(autocommit=True, clock=lambda: 0)
    client.execute(f'CREATE TABLE "{name}" (x)')
    insert = f'INSERT INTO "{name}" (x) VALUES (1) RETURNING *'
    assert query(client, insert) == [(1,)]
    run(shell, f'DROP TABLE "{name}"; CREATE TABLE "{name}" (x, y DEFAULT CURRENT_DATE)')
    assert query(client, insert) == [(1, "1970-01-01")]


@pytest.mark.usefixtures("each_age")
def test_other_tables_and_statistics_do_not_conflict(
    client: Connection, shell: PlainClient
) -> None:
    client.execute("INSERT INTO t (a) VALUES (1)")
    transaction = client._session.transaction
    assert transaction is not None
    run(shell, "CREATE TABLE new (x); ANALYZE")
    client.commit()
    assert transaction.conflicts == 0


@pytest.mark.parametrize("then", ["commit", "other write", "read"])
def test_a_restore_ends_a_transaction(
    then: str, client: Connection, other: Connection, shell: PlainClient, tmp_path: Path
) -> None:
    other.execute("INSERT INTO t VALUES (1, 100, '')")
    other.admin.backup(tmp_path / "backup")
    other.execute("UPDATE t SET a = 50")
    assert query(client, "SELECT a FROM t WHERE id = 1") == [(50,)]
    if then != "read":
        client.execute("UPDATE t SET a = 51 WHERE id = 1")
    assert "error" not in shell.send("POST", "/db/load", (tmp_path / "backup").read_bytes()).text
    if then == "other write":
        other.execute("INSERT INTO plain VALUES (1, 1)")
    elif then == "read":
        query(client, "SELECT * FROM plain")
        if client.replica:  # both reads saw the earlier state, so only a write can conflict
            client.execute("INSERT INTO plain VALUES (1, 1)")
    with pytest.raises(SerializationError):
        client.commit()
    assert query(other, "SELECT a FROM t") == [(100,)]


@pytest.mark.parametrize("is_explicit", [False, True])
def test_a_row_is_not_seen_before_and_after_a_restore(
    is_explicit: bool,
    client: Connection,
    other: Connection,
    shell: PlainClient,
    tmp_path: Path,
    has_replica: bool,
) -> None:
    other.execute("INSERT INTO t VALUES (1, 100, '')")
    other.admin.backup(tmp_path / "backup")
    other.execute("UPDATE t SET a = 50")
    if is_explicit:
        client.execute("BEGIN")
    assert query(client, "SELECT a FROM t WHERE id = 1") == [(50,)]
    assert "error" not in shell.send("POST", "/db/load", (tmp_path / "backup").read_bytes()).text
    if has_replica:
        assert query(client, "SELECT a FROM t WHERE id = 1") == [(50,)]
        return
    if not is_explicit:
        assert query(client, "SELECT a FROM t WHERE id = 1") == [(100,)]
    with pytest.raises(SerializationError):
        client.execute("SELECT a FROM t WHERE id = 1" if is_explicit else "COMMIT")


def test_a_failed_load_keeps_the_drivers_tables(other: Connection, tmp_path: Path) -> None:
    other.admin.track("t")
    other.admin.backup(tmp_path / "dump.sql", fmt="sql")
    before = query(other, "SELECT * FROM _pyrqlite_versions")
    with pytest.raises(ProgrammingError, match="nothing was applied"):
        other.admin.load(tmp_path / "dump.sql")
    assert query(other, "SELECT * FROM _pyrqlite_versions") == before


@pytest.mark.parametrize(
    ("change", "differs"),
    [
        ("CREATE TABLE child (id REFERENCES parent ON DELETE CASCADE)", True),
        ("ANALYZE; VACUUM; CREATE TABLE _pyrqlite_tickets (ticket)", False),
        ("CREATE TABLE copy AS SELECT * FROM parent", False),
        ("CREATE TABLE child (id REFERENCES other ON DELETE CASCADE)", False),
    ],
)
def test_fingerprint_with_foreign_keys(change: str, differs: bool) -> None:
    node = LocalNode("PRAGMA foreign_keys = ON", "CREATE TABLE parent (id TEXT PRIMARY KEY)")
    expected = fingerprint(node.schema(), with_children(frozenset({"parent"})))
    node.database.execute(change)
    assert node.database.execute(f"SELECT {expected.differs}", expected.values).get == differs


@pytest.mark.parametrize(
    "change", ["DROP INDEX by_a", "DROP VIEW v; CREATE VIEW v AS SELECT a FROM t"]
)
def test_read_with_stale_schema_shows_no_phantom(
    change: str, client: Connection, other: Connection, shell: PlainClient
) -> None:
    other.executescript("CREATE INDEX by_a ON t (a); CREATE VIEW v AS SELECT n AS a FROM u")
    other.execute("INSERT INTO t VALUES (1, 1, '')")
    run(shell, change)
    count = f"SELECT count(*) FROM {'v' if 'VIEW' in change else 't'} WHERE a = 7"
    client.execute("BEGIN")
    assert query(client, count) == [(0,)]
    other.execute("INSERT INTO t VALUES (2, 7, '')")
    with pytest.raises(SerializationError):
        query(client, count)


def test_read_committed_compares_a_counter_that_is_found_by_name(
    connect: Connect, shell: PlainClient, fake_clock: FakeClock
) -> None:
    fake_clock.be_slow()
    run(shell, "INSERT INTO u (name) VALUES ('invoice')")
    client = connect(isolation_level="READ COMMITTED")
    client.execute("UPDATE u SET n = n + 1 WHERE name = 'invoice'")
    assert query(client, "SELECT n FROM u WHERE name = 'invoice'") == [(1,)]
    run(shell, "UPDATE u SET n = n + 1")
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.filterwarnings("ignore::pyrqlite.errors.DeterminismWarning")
@pytest.mark.parametrize("returning", ["", "RETURNING a"])
def test_audit_timestamp_does_not_hide_a_change(
    returning: str,
    client: Connection,
    other: Connection,
    shell: PlainClient,
    fake_clock: FakeClock,
) -> None:
    fake_clock.be_slow()
    other.executescript("""
        INSERT INTO t VALUES (1, 0, '');
        CREATE TABLE audit (a, at DEFAULT CURRENT_TIMESTAMP);
        CREATE TRIGGER log AFTER UPDATE ON t BEGIN INSERT INTO audit (a) VALUES (new.a); END
    """)
    client.execute("UPDATE t SET b = 'used' WHERE id = 1")
    rows = client.execute(f"UPDATE t SET a = a + 1 WHERE id = 1 {returning}")
    assert (rows.fetchall() if returning else query(client, "SELECT a FROM t")) == [(1,)]
    run(shell, "UPDATE t SET a = a + 1")
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.parametrize(
    "insert",
    [
        "INSERT INTO u (name) VALUES ('bob')",
        "INSERT OR IGNORE INTO u (name) VALUES ('bob')",
        "INSERT INTO u (name) VALUES ('bob') ON CONFLICT (name) DO UPDATE SET n = 0",
    ],
    ids=["plain", "ignore", "upsert"],
)
@pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning")
def test_generated_key_beside_an_audit_trigger_does_not_hide_a_change(
    insert: str, client: Connection, shell: PlainClient, fake_clock: FakeClock
) -> None:
    fake_clock.be_slow()
    with client:
        client.execute("INSERT INTO u (name, n) VALUES ('ann', 100)")
    client.executescript(
        "CREATE TRIGGER audit AFTER INSERT ON u BEGIN INSERT INTO plain (x) VALUES (random()); END"
    )
    client.execute(insert)
    assert query(client, "SELECT sum(n) FROM u") == [(100,)]
    run(shell, "UPDATE u SET n = n + 50 WHERE name = 'ann'")
    with pytest.raises(SerializationError), client:
        client.execute("UPDATE u SET n = 90 WHERE name = 'ann'")
    assert query(client, "SELECT n FROM u") == [(150,)]


@pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning")
def test_subquery_on_the_target_does_not_hide_a_change(
    client: Connection, shell: PlainClient, fake_clock: FakeClock
) -> None:
    fake_clock.be_slow()
    client.executescript("""
        INSERT INTO t VALUES (1, 100, ''), (2, 0, '');
        CREATE TRIGGER audit AFTER UPDATE ON t BEGIN INSERT INTO plain (x) VALUES (random()); END
    """)
    for _ in range(2):
        client.commit()  # the trigger's random value alone causes no conflict
        client.execute("UPDATE t SET b = (SELECT max(id) FROM t) WHERE id = 2")
        assert query(client, "SELECT sum(a) FROM t") == [(100,)]
    run(shell, "UPDATE t SET a = a + 50 WHERE id = 1")
    with pytest.raises(SerializationError):
        client.commit()


def test_a_vacuum_of_one_node_keeps_the_fingerprint() -> None:
    node = LocalNode("CREATE TABLE t (a)", "CREATE INDEX by_a ON t (a) -- lookups;;")
    expected = fingerprint(node.schema(), frozenset({"t"}))
    node.database.execute("VACUUM")
    assert not node.database.execute(f"SELECT {expected.differs}", expected.values).get


@pytest.mark.parametrize(
    ("insert", "queue"),
    [
        ("INSERT INTO u (name) VALUES ('taken')", True),
        ("INSERT OR IGNORE INTO u (name) VALUES ('taken')", True),
        ("INSERT OR IGNORE INTO u (name) VALUES ('taken')", False),
        ("INSERT OR IGNORE INTO u (name) VALUES ('taken') RETURNING id", False),
        ("INSERT INTO u (name) VALUES ('taken') ON CONFLICT DO NOTHING RETURNING id", False),
    ],
)
def test_no_version_depends_on_the_rowid_of_an_earlier_request(
    insert: str, queue: bool, other: Connection, shell: PlainClient
) -> None:
    """A restarted node has a different last rowid, and would reject a commit that the others apply."""
    run(shell, "INSERT INTO u (id, name) VALUES (77, 'taken')")
    if queue:
        write_by_queue(other, insert)
    else:
        other.execute(insert)
    assert query(other, "SELECT name FROM _pyrqlite_versions WHERE name = 'u:77'") == []


@pytest.mark.parametrize("table", ["t", "plain"])
def test_a_reader_sees_one_schema(
    table: str, client: Connection, other: Connection, shell: PlainClient
) -> None:
    other.execute("INSERT INTO t VALUES (1, 1, '')")
    client.execute("BEGIN")
    rows = query(client, "SELECT * FROM t")
    run(shell, f"ALTER TABLE {table} ADD c")
    if table == "t":
        with pytest.raises(SerializationError):
            query(client, "SELECT c FROM t")
    else:
        assert query(client, "SELECT * FROM t") == rows


def test_write_by_new_process_does_not_hide_a_restore(
    client: Connection,
    other: Connection,
    shell: PlainClient,
    server: RunningServer,
    tmp_path: Path,
    fake_clock: FakeClock,
) -> None:
    fake_clock.be_slow()
    other.execute("INSERT INTO t VALUES (1, 100, '')")
    other.admin.backup(tmp_path / "backup")
    other.execute("UPDATE t SET a = 50")
    assert query(client, "UPDATE t SET a = a + 1 WHERE id = 1 RETURNING a") == [(51,)]
    assert "error" not in shell.send("POST", "/db/load", (tmp_path / "backup").read_bytes()).text
    write = f"pyrqlite.connect({server.url!r}, autocommit=True).execute('DELETE FROM plain')"
    subprocess.run([sys.executable, "-c", f"import pyrqlite; {write}"], check=True)
    if other.replica:
        assert other.replica.wait(10)  # only a poll reveals this restore
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.parametrize("write", ['DELETE FROM "a ""P"', 'REPLACE INTO "a ""P" VALUES (1)'])
def test_new_cascade_with_same_ddl_length_is_detected(fk_server: str, write: str) -> None:
    child = (
        'CREATE TABLE child (id REFERENCES [a "p] ON DELETE CASCADE); INSERT INTO child VALUES (1)'
    )
    with PlainClient(fk_server) as shell, closing(pyrqlite.connect(fk_server)) as client:
        run(shell, 'CREATE TABLE [a "p] (id INTEGER PRIMARY KEY); INSERT INTO [a "p] VALUES (1)')
        run(shell, "CREATE TABLE [a _p] (id INTEGER PRIMARY KEY); INSERT INTO [a _p] VALUES (1)")
        run(shell, child.replace('"', "_"))
        client.execute("INSERT INTO [a _p] VALUES (2)")
        client.commit()
        client.execute(write)
        run(shell, f"DROP TABLE child; {child}")
        with pytest.raises(SerializationError, match="schema"):
            client.commit()
        assert query(client, "SELECT * FROM child") == [(1,)]
        client.execute(write)
        client.commit()
        assert query(client, "SELECT * FROM child") == []


@pytest.mark.parametrize("edited", [0, 2, 3])
@nodes_only  # a replica tracks all tables
def test_every_large_result_is_rechecked(
    edited: int, client: Connection, shell: PlainClient, fake_clock: FakeClock
) -> None:
    """The results are too large to be rechecked in one request."""
    keys = range(4)
    with client:
        for key in keys:
            client.execute("INSERT INTO t VALUES (?, 0, printf('%.900000c', 'x'))", [key])

    for key in keys:
        query(client, "SELECT b FROM t WHERE id = ?", key)
    run(shell, f"UPDATE t SET b = 'edited' WHERE id = {edited}")

    fake_clock.be_slow()
    with pytest.raises(SerializationError), client:
        client.execute("INSERT INTO plain VALUES (1, 2)")
