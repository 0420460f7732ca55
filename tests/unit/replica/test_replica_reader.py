"""The rules for safely reading a local replica file."""

import asyncio
import os
import shutil
import sqlite3
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import apsw
import pytest

from pyrqlite._plan.binding.system_table_names import POSITION, VERSIONS, create
from pyrqlite._replica import replica_reader
from pyrqlite._replica.replica_reader import ReplicaReader, ReplicaState
from pyrqlite._runtime import fork_safety
from pyrqlite._sql.parameters import bind
from pyrqlite._sql.statement import ParameterizedStatement, parse
from pyrqlite.types import adapt

KNOWN = 5, 10  # the database ID and the logical time
BY_KEY = "SELECT id, name FROM t WHERE id = ?"


@pytest.fixture
def writer(tmp_path: Path) -> Iterator[sqlite3.Connection]:
    """The connection that writes the replica."""
    connection = sqlite3.connect(tmp_path / "db.sqlite", isolation_level=None)
    connection.executescript(f"""
        PRAGMA journal_mode = WAL;
        {create(VERSIONS)};
        INSERT INTO {VERSIONS} VALUES ('', 10), ('database', 5), ('t*', 8), ('t:1', 8), ('*', 3);
        CREATE TABLE {POSITION} AS SELECT 77 AS schema_version;
        CREATE TABLE t (id INTEGER PRIMARY KEY, name VARCHAR(9), size REAL);
        CREATE TABLE u (id INTEGER PRIMARY KEY, t INTEGER, note TEXT);
        CREATE INDEX by_t ON u (t);
        CREATE TABLE g (id INTEGER PRIMARY KEY, a REAL, b AS (round(a)));
        CREATE VIEW v AS SELECT id, printf('%f', t) AS text FROM u;
        CREATE TABLE h (id INTEGER PRIMARY KEY AUTOINCREMENT, a, b AS (sqrt(a)));
        CREATE VIEW w AS SELECT id FROM u WHERE note LIKE 'a';
        CREATE VIRTUAL TABLE search USING fts5 (body);
        INSERT INTO t VALUES (1, 'one', 0.1), (2, 'two', 0.2);
        INSERT INTO u VALUES (1, 1, 'a'), (2, 1, 'b'), (3, 2, NULL);
    """)
    yield connection
    connection.close()


@pytest.fixture
def file(
    writer: sqlite3.Connection, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[ReplicaReader]:
    """A reader for the replica file, with a time limit long enough for a busy machine."""
    monkeypatch.setattr(replica_reader, "_MAX_SECONDS", 1e6)
    opened = replica_reader.acquire(str(tmp_path / "db.sqlite"))
    yield opened
    replica_reader.release(opened)


def query(sql: str, *values: Any) -> ParameterizedStatement:
    statement = parse(sql)
    return ParameterizedStatement(statement, statement, bind(values, adapt).values)


def rows(file: ReplicaReader, sql: str, *values: Any, known: tuple[int, int] = KNOWN) -> Any:
    planned = file.query_for(query(sql, *values))
    return None if planned is None else file.read(planned, values, *known)


def test_each_read_sees_the_latest_commit(file: ReplicaReader, writer: sqlite3.Connection) -> None:
    assert rows(file, BY_KEY, 1) == [(1, "one")]
    writer.execute("UPDATE t SET name = 'uno' WHERE id = 1")
    assert rows(file, BY_KEY, 1) == [(1, "uno")]


def test_connection_is_read_only(file: ReplicaReader) -> None:
    assert rows(file, BY_KEY, 1)
    assert file._connection is not None
    with pytest.raises(apsw.ReadOnlyError):
        file._connection.execute("DELETE FROM t")
    assert file._connection.execute("PRAGMA query_only").fetchone() == (1,)


def test_closed_database_gets_no_wal_files(
    file: ReplicaReader, writer: sqlite3.Connection, tmp_path: Path
) -> None:
    writer.close()
    assert [found.name for found in tmp_path.iterdir()] == ["db.sqlite"]
    assert rows(file, BY_KEY, 1) is None
    assert [found.name for found in tmp_path.iterdir()] == ["db.sqlite"]


def test_files_of_a_killed_writer_stay_as_they_are(
    writer: sqlite3.Connection, tmp_path: Path
) -> None:
    """Closing the last read-write connection would checkpoint and delete the WAL."""
    killed = tmp_path / "killed"
    killed.mkdir()
    for name in ("db.sqlite", "db.sqlite-wal", "db.sqlite-shm"):
        shutil.copy(tmp_path / name, killed)
    before = {found.name: found.stat().st_size for found in killed.iterdir()}
    file = replica_reader.acquire(str(killed / "db.sqlite"))
    assert rows(file, BY_KEY, 1)
    replica_reader.release(file)
    assert {found.name: found.stat().st_size for found in killed.iterdir()} == before


def test_a_missing_file_is_not_created(file: ReplicaReader, tmp_path: Path) -> None:
    (tmp_path / "db.sqlite-wal").unlink()
    assert rows(file, BY_KEY, 1) is None
    assert not (tmp_path / "db.sqlite-wal").exists()


def test_access_check(
    writer: sqlite3.Connection, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = str(tmp_path / "db.sqlite")
    owner = os.stat(path).st_uid
    for user, may_write, is_allowed in [
        (owner, True, True),
        (0, True, True),
        (owner + 1, True, False),
        (owner + 1, False, True),
    ]:
        monkeypatch.setattr(os, "geteuid", lambda user=user: user)
        monkeypatch.setattr(os, "access", lambda *_, result=may_write: result)
        if is_allowed:
            replica_reader.check_access(path)
        else:
            with pytest.raises(PermissionError, match="another user"):
                replica_reader.check_access(path)


def test_one_connection_for_the_process(file: ReplicaReader, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(tmp_path)
    other = replica_reader.acquire(str(tmp_path / "link" / "db.sqlite"))
    assert other is file
    assert rows(file, BY_KEY, 1)
    replica_reader.release(other)
    assert file._connection is not None


def test_connection_is_closed_on_fork(file: ReplicaReader) -> None:
    assert rows(file, BY_KEY, 1)
    generation = file.generation
    child = os.fork()
    if not child:
        os._exit(0 if file._connection is None and rows(file, BY_KEY, 1) else 1)
    assert os.waitpid(child, 0)[1] == 0
    assert file._connection is None
    assert rows(file, BY_KEY, 1)
    assert file.generation == generation + 2


def test_stale_or_foreign_replica_is_not_read(
    file: ReplicaReader, writer: sqlite3.Connection
) -> None:
    assert rows(file, BY_KEY, 1, known=(5, 11)) is None
    assert rows(file, BY_KEY, 1, known=(6, 10)) is None
    writer.execute(f"UPDATE {VERSIONS} SET n = 12 WHERE name = ''")
    assert rows(file, BY_KEY, 1, known=(5, 11)) is not None


@pytest.mark.parametrize(
    "sql",
    [
        BY_KEY,
        "SELECT name AS n, 1 FROM t WHERE id IN (?, 7) ORDER BY name LIMIT 1",
        "SELECT u.note, t.name FROM u JOIN t ON t.id = u.t WHERE u.t = ?",
        "SELECT note FROM u WHERE t = ? AND note IS NOT NULL",
        "SELECT * FROM u WHERE id = ?",
        "select * from u as x where x.t = ?",
        "SELECT t, count(*), max(note) FROM u WHERE id >= ? GROUP BY t",
        "SELECT upper(name), round(size), substr(name, 2) FROM t WHERE name LIKE 'o%' AND ?",
        "SELECT like('o%', name), name NOT GLOB 'o*', date('2020-01-31', '+1 day'), ? FROM t",
        "SELECT * FROM g, v WHERE g.b = ?",
        "SELECT * FROM u JOIN u AS w USING (t) WHERE u.id = ? ORDER BY w.id",
        "WITH c AS (SELECT note FROM u WHERE id = ?) SELECT * FROM c UNION SELECT 'x'",
        "SELECT row_number() OVER (ORDER BY name DESC), ? FROM t",
    ],
)
def test_queries_served_by_the_replica(
    file: ReplicaReader, writer: sqlite3.Connection, sql: str
) -> None:
    planned, expected = file.query_for(query(sql, 1)), writer.execute(sql, (1,))
    assert planned is not None
    assert rows(file, sql, 1) == expected.fetchall()
    assert [name for name, _ in planned.columns] == [column[0] for column in expected.description]


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT id FROM u WHERE id = 1 FOR UPDATE",
        "SELECT name FROM sqlite_schema WHERE rowid = 1",
        "SELECT * FROM sqlite_sequence",
        f"SELECT * FROM {VERSIONS}",
        "SELECT * FROM pragma_user_version",
        "SELECT * FROM search",
        "SELECT * FROM json_each('[1]')",
        "SELECT missing FROM t WHERE id = 1",
        "SELECT sqlite_version()",
        "SELECT random() FROM t",
        "SELECT CURRENT_TIMESTAMP",
        "SELECT date('now') FROM t",
        "SELECT datetime(0, 'unixepoch', 'localtime') FROM t",
        "SELECT printf('%g', size) FROM t",
        "SELECT * FROM h",
        "SELECT * FROM w",
        "SELECT json(name) FROM t",
    ],
)
def test_queries_for_the_server(file: ReplicaReader, sql: str) -> None:
    assert rows(file, BY_KEY, 1)
    generation = file.generation
    assert rows(file, sql) is None
    assert rows(file, BY_KEY, 1)
    assert file.generation == generation


def test_a_pattern_matches_a_blob(file: ReplicaReader, writer: sqlite3.Connection) -> None:
    writer.execute("UPDATE u SET note = x'61' WHERE id = 3")
    for condition in ("note LIKE 'a%'", "glob('a', note)", "note GLOB x'61'"):
        assert rows(file, f"SELECT id FROM u WHERE {condition}") == [(1,), (3,)]


def test_values_that_only_the_server_understands(file: ReplicaReader) -> None:
    statement, rewritten = parse(BY_KEY), parse(BY_KEY.replace("?", "(?*9e999)"))
    assert file.query_for(ParameterizedStatement(statement, rewritten, [1])) is None


def test_a_schema_that_changes(file: ReplicaReader, writer: sqlite3.Connection) -> None:
    assert rows(file, "SELECT * FROM u WHERE id = ?", 1) == [(1, 1, "a")]
    writer.execute("ALTER TABLE u ADD COLUMN more DATE")
    statement = query("SELECT * FROM u WHERE id = ?", 1)
    planned = file.query_for(statement)
    assert planned is not None
    assert file.read(planned, [1], *KNOWN) is None


def test_stale_plan_is_rejected_after_reopening(
    file: ReplicaReader, writer: sqlite3.Connection
) -> None:
    statement = query("SELECT * FROM u WHERE id = ?", 1)
    planned = file.query_for(statement)
    assert planned is not None
    writer.execute("ALTER TABLE u ADD COLUMN more DATE")
    file.close()
    assert rows(file, BY_KEY, 1)
    assert file.read(planned, [1], *KNOWN) is None


def test_a_long_read_is_interrupted(file: ReplicaReader, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica_reader, "_STEPS", 1)
    assert rows(file, BY_KEY, 1)
    monkeypatch.setattr(replica_reader, "_MAX_SECONDS", 0)
    assert rows(file, BY_KEY, 1) is None


def test_an_interrupt_leaves_no_transaction(
    file: ReplicaReader, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    assert rows(file, BY_KEY, 1)
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):  # noqa: PT012
        patch.setattr(file, "_reload_state", interrupt)
        file.read_together([], *KNOWN)
    assert rows(file, BY_KEY, 1)
    assert file._connection is not None
    assert not file._connection.in_transaction


def test_backoff_after_an_error(
    file: ReplicaReader, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = 100.0
    monkeypatch.setattr(replica_reader, "monotonic", lambda: now)
    assert rows(file, BY_KEY, 1)
    file.close()
    (tmp_path / "db.sqlite-wal").rename(tmp_path / "away")
    assert rows(file, BY_KEY, 1) is None
    (tmp_path / "away").rename(tmp_path / "db.sqlite-wal")
    for now in (100.02, 100.04):  # noqa: B007
        assert rows(file, BY_KEY, 1) is None
    now = 100.051
    assert rows(file, BY_KEY, 1)


def test_time_limit_is_shorter_in_an_event_loop(
    file: ReplicaReader, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def read() -> Any:
        return rows(file, BY_KEY, 1)

    monkeypatch.setattr(replica_reader, "_STEPS", 1)
    monkeypatch.setattr(replica_reader, "_MAX_SECONDS_IN_LOOP", -1)
    assert rows(file, BY_KEY, 1)
    assert asyncio.run(read()) is None


def test_a_long_count_is_not_repeated(file: ReplicaReader, monkeypatch: pytest.MonkeyPatch) -> None:
    """SQLite cannot interrupt a plain count(*)."""
    monkeypatch.setattr(replica_reader, "_MAX_SECONDS", -1)
    assert [rows(file, "SELECT count(*) FROM u") for _ in range(2)] == [[(3,)], None]


@pytest.mark.filterwarnings("error")
def test_named_placeholders(file: ReplicaReader) -> None:
    for marks in (":a, @b, :a", "?2, ?1", ":2, :1", ":a, @a", "?, ?2"):
        assert rows(file, f"SELECT id FROM u WHERE id IN ({marks})", 1, 3) == [(1,), (3,)]
    assert rows(file, "SELECT id FROM u WHERE id IN (?2)", 1, 3) == [(3,)]


def test_a_table_that_arrives_later(
    file: ReplicaReader, writer: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replica_reader, "_PAUSE_SECONDS", 0.0)
    sql = "SELECT id FROM late WHERE id = 1"
    assert rows(file, sql) is None
    writer.execute("CREATE TABLE late (id INTEGER PRIMARY KEY)")
    assert [rows(file, sql), rows(file, sql)] == [None, []]


def test_a_long_read_is_not_tried_again_at_once(
    file: ReplicaReader, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = 100.0
    monkeypatch.setattr(replica_reader, "monotonic", lambda: now)
    monkeypatch.setattr(replica_reader, "_STEPS", 1)
    assert rows(file, BY_KEY, 1)
    monkeypatch.setattr(replica_reader, "_MAX_SECONDS", -1)
    assert rows(file, BY_KEY, 1) is None
    monkeypatch.setattr(replica_reader, "_MAX_SECONDS", 1)
    now += 1
    assert rows(file, BY_KEY, 1) is None
    assert rows(file, "SELECT id FROM u WHERE id = 1")
    now += 10
    assert rows(file, BY_KEY, 1)


def test_ctrl_c_during_a_read_is_not_lost(file: ReplicaReader) -> None:
    """Signal handlers run when SQLite calls back into Python."""

    def interrupt() -> bool:
        raise KeyboardInterrupt

    assert rows(file, BY_KEY, 1)
    assert file._connection is not None
    file._connection.set_progress_handler(interrupt, 1, id="signal")
    with pytest.raises(KeyboardInterrupt):
        rows(file, BY_KEY, 1)


def test_a_link_to_the_file(writer: sqlite3.Connection, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(tmp_path / "db.sqlite")
    file = replica_reader.acquire(str(tmp_path / "link"))
    assert rows(file, BY_KEY, 1)
    replica_reader.release(file)


def test_two_threads_fork_at_once(file: ReplicaReader, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each thread releases the lock it took. A semaphore admits both, to make the order fixed."""
    with monkeypatch.context() as patch, ThreadPoolExecutor(1) as other:
        lock = threading.Semaphore(3)
        patch.setattr(file, "_lock", lock)
        patch.setattr(replica_reader, "_files", {"": file})
        patch.setattr(fork_safety, "_forking", threading.Semaphore(2))
        patch.setattr(fork_safety, "_barriers", set())
        fork_safety._stop_threads()
        other.submit(fork_safety._stop_threads).result()
        fork_safety._resume_threads()
        other.submit(fork_safety._resume_threads).result()
    assert all(lock.acquire(blocking=False) for _ in range(3))


def test_access_is_checked_on_open(file: ReplicaReader, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: os.stat(file.path).st_uid + 1)
    assert rows(file, BY_KEY, 1) is None


def test_rows_and_state_come_from_one_snapshot(
    file: ReplicaReader, writer: sqlite3.Connection
) -> None:
    assert rows(file, BY_KEY, 1)
    clock = file.read_of(f"SELECT n FROM {VERSIONS} WHERE name = ''", ())
    for time in (10, 11, 11):
        writer.execute(f"UPDATE {VERSIONS} SET n = ? WHERE name = ''", (time,))
        result = file.read_together([clock, clock], *KNOWN)
        assert result is not None
        assert (result.state, result.results) == (ReplicaState(5, time, 77), [[(time,)]] * 2)
    assert file.read_together([clock], 5, 12) is None
    assert file.read_together([clock], 6, 10) is None


def test_one_thread_reads_at_a_time(file: ReplicaReader) -> None:
    def can_lock() -> bool:
        is_free: bool = file._lock.acquire(blocking=False)
        if is_free:
            file._lock.release()
        return is_free

    with ThreadPoolExecutor(1) as other:
        assert file._run(lambda _: other.submit(can_lock).result(), opens=True) is False


def test_freshness_is_rechecked_after_reopening(
    file: ReplicaReader, writer: sqlite3.Connection
) -> None:
    assert rows(file, BY_KEY, 1)
    file.close()
    writer.execute(f"UPDATE {VERSIONS} SET n = 9 WHERE name = ''")
    assert rows(file, BY_KEY, 1) is None
