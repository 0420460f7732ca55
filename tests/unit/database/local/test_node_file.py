"""The rules for reading a node's file: each test fails without one of them."""

from __future__ import annotations

import os
import shutil
import sqlite3
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import apsw
import pytest

from pyrqlite import InterfaceError, _forks
from pyrqlite._database import versions
from pyrqlite._database.local import node_file
from pyrqlite._database.local.node_file import FileRows, LeaderState, NodeFile
from pyrqlite._plan.access import UNKNOWN
from pyrqlite._plan.driver_tables import VERSIONS, create
from pyrqlite._plan.plan import access_of
from pyrqlite._sql.parameters import bind
from pyrqlite._sql.schema_queries import SCHEMA_QUERIES, schema_from_rows
from pyrqlite._sql.statement import Query, parse
from pyrqlite.types import adapt

KNOWN = LeaderState(database=5, time=10)
BY_KEY = "SELECT id, name FROM t WHERE id = ?"


@pytest.fixture
def node(tmp_path: Path) -> Iterator[sqlite3.Connection]:
    """The connection of a node to its file."""
    connection = sqlite3.connect(tmp_path / "db.sqlite", isolation_level=None)
    connection.executescript(f"""
        PRAGMA journal_mode = WAL;
        {create(VERSIONS)};
        INSERT INTO {VERSIONS} VALUES ('', 10), ('database', 5), ('t*', 8), ('t:1', 8), ('*', 3);
        CREATE TABLE t (id INTEGER PRIMARY KEY, name VARCHAR(9), size REAL);
        CREATE TABLE u (id INTEGER PRIMARY KEY, t INTEGER, note TEXT);
        CREATE INDEX by_t ON u (t);
        CREATE TABLE g (id INTEGER PRIMARY KEY, a REAL, b AS (round(a)));
        CREATE VIEW v AS SELECT id, printf('%f', t) AS text FROM u;
        INSERT INTO t VALUES (1, 'one', 0.1), (2, 'two', 0.2);
        INSERT INTO u VALUES (1, 1, 'a'), (2, 1, 'b'), (3, 2, NULL);
    """)
    yield connection
    connection.close()


@pytest.fixture
def file(
    node: sqlite3.Connection, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[NodeFile]:
    """The same file, as an application reads it. A busy machine does not end a read."""
    monkeypatch.setattr(node_file, "_MOST_SECONDS", 1e6)
    opened = node_file.acquire(str(tmp_path / "db.sqlite"))
    yield opened
    node_file.release(opened)


def query(sql: str, *values: Any) -> Query:
    statement = parse(sql)
    return Query(statement, statement, bind(values, adapt).values)


def read(file: NodeFile, sql: str, *values: Any, known: LeaderState = KNOWN) -> FileRows | None:
    asked = query(sql, *values)
    columns = file.columns_of(asked)
    return None if columns is None else file.read(asked, columns, known)


def rows(file: NodeFile, sql: str, *values: Any) -> list[Any] | None:
    found = read(file, sql, *values)
    return None if found is None else list(found.rows)


def test_each_read_sees_the_latest_commit(file: NodeFile, node: sqlite3.Connection) -> None:
    assert read(file, BY_KEY, 1) == FileRows(
        [("id", "integer"), ("name", "varchar(9)")], [(1, "one")]
    )
    node.execute("UPDATE t SET name = 'uno' WHERE id = 1")
    assert rows(file, BY_KEY, 1) == [(1, "uno")]


def test_it_only_reads(file: NodeFile) -> None:
    assert rows(file, BY_KEY, 1)
    assert file._connection is not None
    with pytest.raises(apsw.ReadOnlyError):
        file._connection.execute("DELETE FROM t")
    assert file._connection.execute("PRAGMA query_only").fetchone() == (1,)


def test_a_stopped_node_finds_no_files_of_others(
    file: NodeFile, node: sqlite3.Connection, tmp_path: Path
) -> None:
    node.close()
    assert [found.name for found in tmp_path.iterdir()] == ["db.sqlite"]
    assert rows(file, BY_KEY, 1) is None
    assert [found.name for found in tmp_path.iterdir()] == ["db.sqlite"]


def test_files_of_a_killed_node_stay_as_they_are(node: sqlite3.Connection, tmp_path: Path) -> None:
    """The last connection that may write would empty the WAL, and remove it."""
    killed = tmp_path / "killed"
    killed.mkdir()
    for name in ("db.sqlite", "db.sqlite-wal", "db.sqlite-shm"):
        shutil.copy(tmp_path / name, killed)
    before = {found.name: found.stat().st_size for found in killed.iterdir()}
    file = node_file.acquire(str(killed / "db.sqlite"))
    assert rows(file, BY_KEY, 1)
    node_file.release(file)
    assert {found.name: found.stat().st_size for found in killed.iterdir()} == before


def test_a_missing_file_is_not_made(file: NodeFile, tmp_path: Path) -> None:
    (tmp_path / "db.sqlite-wal").unlink()
    assert rows(file, BY_KEY, 1) is None
    assert not (tmp_path / "db.sqlite-wal").exists()


def test_who_may_open_it(
    node: sqlite3.Connection, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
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
        monkeypatch.setattr(os, "access", lambda *_, answer=may_write: answer)
        if is_allowed:
            node_file.check_access(path)
        else:
            with pytest.raises(InterfaceError, match="run it as the user of rqlited"):
                node_file.check_access(path)


def test_one_connection_for_the_process(file: NodeFile, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(tmp_path)
    other = node_file.acquire(str(tmp_path / "link" / "db.sqlite"))
    assert other is file
    assert rows(file, BY_KEY, 1)
    node_file.release(other)
    assert file._connection is not None


def test_it_is_closed_at_a_fork(file: NodeFile) -> None:
    assert rows(file, BY_KEY, 1)
    generation = file.generation
    child = os.fork()
    if not child:
        os._exit(0 if file._connection is None and rows(file, BY_KEY, 1) else 1)
    assert os.waitpid(child, 0)[1] == 0
    assert file._connection is None
    assert rows(file, BY_KEY, 1)
    assert file.generation == generation + 2


@pytest.mark.parametrize("replaced", ["db.sqlite", "db.sqlite-shm"])
def test_files_that_were_replaced(file: NodeFile, tmp_path: Path, replaced: str) -> None:
    assert rows(file, BY_KEY, 1)
    shutil.copy(tmp_path / replaced, tmp_path / "new")
    os.replace(tmp_path / "new", tmp_path / replaced)
    assert rows(file, BY_KEY, 1) is None


def test_an_older_file_and_that_of_another_cluster(
    file: NodeFile, node: sqlite3.Connection
) -> None:
    assert read(file, BY_KEY, 1, known=LeaderState(5, 11)) is None
    assert read(file, BY_KEY, 1, known=LeaderState(6, 10)) is None
    node.execute(f"UPDATE {VERSIONS} SET n = 12 WHERE name = ''")
    assert read(file, BY_KEY, 1, known=LeaderState(5, 11)) is not None


@pytest.mark.parametrize(
    "sql",
    [
        BY_KEY,
        "SELECT name AS n, 1 FROM t WHERE id IN (?, 7) ORDER BY name LIMIT 1",
        "SELECT u.note, t.name FROM u JOIN t ON t.id = u.t WHERE u.t = ?",
        "SELECT note FROM u WHERE t = ? AND note IS NOT NULL",
        "SELECT * FROM u WHERE id = ?",
        "select * from u as x where x.t = ?",
    ],
)
def test_queries_for_the_file(file: NodeFile, node: sqlite3.Connection, sql: str) -> None:
    found = read(file, sql, 1)
    expected = node.execute(sql, (1,))
    assert found is not None
    assert found.rows == expected.fetchall()
    assert [name for name, _ in found.columns] == [column[0] for column in expected.description]


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT name FROM t",
        "SELECT name FROM t WHERE size = 1",
        "SELECT round(size) FROM t WHERE id = 1",
        "SELECT size || '' FROM t WHERE id = 1",
        "SELECT name FROM t WHERE id = 1 AND name = size || ''",
        "SELECT name FROM t WHERE id = 1 AND name = CAST(size AS TEXT)",
        "SELECT name FROM t WHERE id = 1 AND name LIKE 'o%'",
        "SELECT name FROM t WHERE id = 1 AND name = printf('%f', size)",
        "SELECT id FROM g WHERE id = 1 AND b = 2",
        "SELECT id FROM v WHERE id = 1",
        "SELECT note FROM u WHERE id = (SELECT max(id) FROM u)",
        "SELECT * FROM u, u AS w WHERE u.id = 1 AND w.id = 1",
        "SELECT note FROM u WHERE id = 1 UNION SELECT 'x'",
        "SELECT id FROM u WHERE id = 1 FOR UPDATE",
        "SELECT name FROM sqlite_schema WHERE rowid = 1",
        "SELECT missing FROM t WHERE id = 1",
        "SELECT 1",
        "SELECT id FROM t WHERE id = 1 AND name = 0.1 + 0.2",
    ],
)
def test_queries_for_the_server(file: NodeFile, sql: str) -> None:
    assert file.columns_of(query(sql)) is None


def test_values_that_only_the_server_understands(file: NodeFile) -> None:
    statement, rewritten = parse(BY_KEY), parse(BY_KEY.replace("?", "(?*9e999)"))
    assert file.columns_of(Query(statement, rewritten, [1])) is None


def test_a_schema_that_changes(file: NodeFile, node: sqlite3.Connection) -> None:
    assert rows(file, "SELECT * FROM u WHERE id = ?", 1) == [(1, 1, "a")]
    node.execute("ALTER TABLE u ADD COLUMN more DATE")
    asked = query("SELECT * FROM u WHERE id = ?", 1)
    columns = file.columns_of(asked)
    assert columns is not None
    assert file.read(asked, columns, KNOWN) is None


def test_columns_from_before_another_thread_has_opened_it_again(
    file: NodeFile, node: sqlite3.Connection
) -> None:
    asked = query("SELECT * FROM u WHERE id = ?", 1)
    columns = file.columns_of(asked)
    assert columns is not None
    node.execute("ALTER TABLE u ADD COLUMN more DATE")
    file.close()
    assert rows(file, BY_KEY, 1)
    assert file.read(asked, columns, KNOWN) is None


def test_a_long_read_ends(file: NodeFile, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_file, "_STEPS", 1)
    assert rows(file, BY_KEY, 1)
    monkeypatch.setattr(node_file, "_MOST_SECONDS", 0)
    assert rows(file, BY_KEY, 1) is None


def test_an_interrupt_leaves_no_transaction(
    file: NodeFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(names: list[str]) -> None:
        raise KeyboardInterrupt

    asked = query(BY_KEY, 1)
    columns = file.columns_of(asked)
    assert columns is not None
    monkeypatch.setattr(versions, "times_of", interrupt)
    with pytest.raises(KeyboardInterrupt):
        file.read(asked, columns, KNOWN, UNKNOWN)
    assert rows(file, BY_KEY, 1)
    assert file._connection is not None
    assert not file._connection.in_transaction


def test_after_an_error_it_pauses(
    file: NodeFile, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = 100.0
    monkeypatch.setattr(node_file, "monotonic", lambda: now)
    assert rows(file, BY_KEY, 1)
    (tmp_path / "db.sqlite-shm").rename(tmp_path / "away")
    assert rows(file, BY_KEY, 1) is None
    (tmp_path / "away").rename(tmp_path / "db.sqlite-shm")
    for now in (100.02, 100.04):  # noqa: B007
        assert rows(file, BY_KEY, 1) is None
    now = 100.051
    assert rows(file, BY_KEY, 1)


def test_each_name_has_its_own_time(file: NodeFile, node: sqlite3.Connection) -> None:
    schema = schema_from_rows([node.execute(text).fetchone()[0] for text in SCHEMA_QUERIES])
    asked = query("SELECT note FROM u WHERE t = ?", 1)
    columns = file.columns_of(asked)
    assert columns is not None
    names = access_of(asked.original, [asked.values], schema)
    node.execute(f"INSERT INTO {VERSIONS} VALUES ('u:2', 7)")
    found = file.read(asked, columns, KNOWN, names)
    assert found is not None
    assert found.rows == [("a",), ("b",)]
    assert [result.values for result in found.results] == [[[10, ANY]], [(1,), (2,)]]
    assert found.times == {"": 10, "*": 3, "u!": 0, "u.t!": 0, "u.t:1": 0, "u:1": 0, "u:2": 7}


def test_a_real_may_be_compared_as_a_text(file: NodeFile) -> None:
    """Older versions of SQLite make '0.3' of it, newer ones '0.30000000000000004'."""
    sql = "SELECT id FROM t WHERE id = 1 AND name = ?"
    assert rows(file, sql, "one")
    assert rows(file, sql, 0.1 + 0.2) is None


@pytest.mark.filterwarnings("error")
def test_named_placeholders(file: NodeFile) -> None:
    for marks in (":a, @b, :a", "?2, ?1", ":2, :1", ":a, @a", "?, ?2"):
        assert rows(file, f"SELECT id FROM u WHERE id IN ({marks})", 1, 3) == [(1,), (3,)]
    assert rows(file, "SELECT id FROM u WHERE id IN (?2)", 1, 3) == [(3,)]


def test_a_table_that_arrives_later(
    file: NodeFile, node: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node_file, "_PAUSE_SECONDS", 0.0)
    sql = "SELECT id FROM late WHERE id = 1"
    assert rows(file, sql) is None
    node.execute("CREATE TABLE late (id INTEGER PRIMARY KEY)")
    assert [rows(file, sql), rows(file, sql)] == [None, []]


def test_a_long_read_is_not_tried_again_at_once(
    file: NodeFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = 100.0
    monkeypatch.setattr(node_file, "monotonic", lambda: now)
    monkeypatch.setattr(node_file, "_STEPS", 1)
    assert rows(file, BY_KEY, 1)
    monkeypatch.setattr(node_file, "_MOST_SECONDS", -1)
    assert rows(file, BY_KEY, 1) is None
    monkeypatch.setattr(node_file, "_MOST_SECONDS", 1)
    now += 1
    assert rows(file, BY_KEY, 1) is None
    assert rows(file, "SELECT id FROM u WHERE id = 1")
    now += 10
    assert rows(file, BY_KEY, 1)


def test_ctrl_c_during_a_read_is_not_lost(file: NodeFile) -> None:
    """The handlers of signals run where SQLite calls Python."""

    def interrupt() -> bool:
        raise KeyboardInterrupt

    assert rows(file, BY_KEY, 1)
    assert file._connection is not None
    file._connection.set_progress_handler(interrupt, 1, id="signal")
    with pytest.raises(KeyboardInterrupt):
        rows(file, BY_KEY, 1)


def test_a_link_to_the_file(node: sqlite3.Connection, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(tmp_path / "db.sqlite")
    file = node_file.acquire(str(tmp_path / "link"))
    assert rows(file, BY_KEY, 1)
    node_file.release(file)


def test_two_threads_fork_at_once(file: NodeFile, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each gives back the lock that it has taken. This one lets both in, so that the order is certain."""
    with monkeypatch.context() as patch, ThreadPoolExecutor(1) as other:
        lock = threading.Semaphore(3)
        patch.setattr(file, "_lock", lock)
        patch.setattr(node_file, "_files", {"": file})
        patch.setattr(_forks, "_forking", threading.Semaphore(2))
        patch.setattr(_forks, "_barriers", set())
        _forks._stop_threads()
        other.submit(_forks._stop_threads).result()
        _forks._resume_threads()
        other.submit(_forks._resume_threads).result()
    assert all(lock.acquire(blocking=False) for _ in range(3))


def test_the_right_to_open_it_is_checked_each_time(
    file: NodeFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: os.stat(file.path).st_uid + 1)
    assert rows(file, BY_KEY, 1) is None


def test_rows_and_times_are_of_one_snapshot(
    file: NodeFile, node: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write_first(names: list[str], times_of: Any = versions.times_of) -> Any:
        node.execute(f"UPDATE {VERSIONS} SET n = 11 WHERE name = ''")
        return times_of(names)

    monkeypatch.setattr(versions, "times_of", write_first)
    asked = query(BY_KEY, 1)
    found = file.read(asked, file.columns_of(asked) or [], KNOWN, UNKNOWN)
    assert found is not None
    assert found.times == {"": 10, "*": 3}


def test_one_thread_reads_at_a_time(file: NodeFile) -> None:
    def can_lock() -> bool:
        is_free: bool = file._lock.acquire(blocking=False)
        if is_free:
            file._lock.release()
        return is_free

    with ThreadPoolExecutor(1) as other:
        assert file._run(lambda _: other.submit(can_lock).result(), opens=True) is False


def test_a_file_may_be_older_when_it_is_opened_again(
    file: NodeFile, node: sqlite3.Connection
) -> None:
    assert rows(file, BY_KEY, 1)
    file.close()
    node.execute(f"UPDATE {VERSIONS} SET n = 9 WHERE name = ''")
    assert rows(file, BY_KEY, 1) is None
