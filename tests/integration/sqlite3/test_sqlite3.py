"""Compatibility of `pyrqlite.sqlite3` with the standard `sqlite3` module."""

import sqlite3 as standard
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from pyrqlite import NotSupportedError, sqlite3
from tests.support.servers import RunningServer


@pytest.fixture
def connection(server: RunningServer) -> Iterator[sqlite3.Connection]:
    opened = sqlite3.connect(server.url)
    opened.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT)")
    yield opened
    opened.rollback()
    opened.close()


@pytest.mark.filterwarnings("ignore:The default date converter:DeprecationWarning")
def test_typical_sqlite3_usage(server: RunningServer) -> None:
    """The application uses common `sqlite3` features and catches the standard exceptions."""
    connection = sqlite3.connect(
        server.url, 10.0, sqlite3.PARSE_DECLTYPES, check_same_thread=False, cached_statements=9
    )
    connection.row_factory = standard.Row
    connection.execute("PRAGMA journal_mode = WAL")
    connection.create_function("twice", 1, lambda value: value * 2, deterministic=True)
    connection.executescript("PRAGMA synchronous = OFF; CREATE TABLE t (a, day DATE)")
    assert connection.execute("SELECT twice(1)").fetchone()["twice(1)"] == 2
    for statement in ("ALTER TABLE t ADD COLUMN a", "SELECT thrice(1)"):
        with pytest.raises(standard.OperationalError, match=r"duplicate column|no such function"):
            connection.execute(statement)
    with connection:
        cursor = connection.execute("INSERT INTO t VALUES (1, '2024-05-06')")
        assert (cursor.fetchone(), cursor.fetchall(), list(cursor)) == (None, [], [])
    (row,) = connection.execute("SELECT * FROM t").fetchall()
    assert (row["a"], str(row["day"]), connection.total_changes) == (1, "2024-05-06", 1)
    assert connection.autocommit == sqlite3.LEGACY_TRANSACTION_CONTROL
    connection.close()


def test_names_of_the_module() -> None:
    assert sqlite3.complete_statement("SELECT 1;")
    assert sqlite3.SQLITE_DENY == standard.SQLITE_DENY
    assert issubclass(sqlite3.IntegrityError, standard.IntegrityError)
    assert (sqlite3.apilevel, sqlite3.paramstyle) == ("2.0", "qmark")
    with pytest.raises(AttributeError):
        sqlite3.nonsense  # noqa: B018


def test_setting_isolation_level_to_none_commits(connection: sqlite3.Connection) -> None:
    connection.execute("INSERT INTO t VALUES (1, 'x')")
    connection.isolation_level = None
    connection.rollback()
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (1,)


def test_vacuum_in_a_script(server: RunningServer) -> None:
    connection = sqlite3.connect(server.url)
    connection.executescript("CREATE TABLE made (a); INSERT INTO made VALUES (zeroblob(100000))")
    connection.executescript("BEGIN; DELETE FROM made; COMMIT; VACUUM; INSERT INTO made VALUES (1)")
    assert connection.execute("PRAGMA freelist_count").fetchall() == [(0,)]
    with pytest.raises(sqlite3.OperationalError, match="cannot VACUUM from within"):
        connection.executescript("BEGIN; DELETE FROM made; VACUUM; COMMIT")
    connection.rollback()
    with pytest.raises(sqlite3.OperationalError, match="no such table"):
        connection.executescript("INSERT INTO made VALUES (2); VACUUM; DELETE FROM missing")
    assert connection.execute("SELECT * FROM made").fetchall() == [(1,), (2,)]
    connection.close()


def test_a_script_is_part_of_the_transaction(server: RunningServer) -> None:
    connection = sqlite3.connect(server.url, autocommit=False)
    connection.executescript("CREATE TABLE made (a); INSERT INTO made VALUES (1)")
    assert connection.execute("SELECT * FROM made").fetchall() == [(1,)]
    connection.rollback()
    with pytest.raises(sqlite3.OperationalError, match="no such table"):
        connection.execute("SELECT * FROM made")
    connection.rollback()
    connection.autocommit = True
    connection.executescript("CREATE TABLE made (a)")
    connection.execute("BEGIN")
    connection.executescript("INSERT INTO made VALUES (1); INSERT INTO made VALUES (2)")
    connection.rollback()
    assert connection.execute("SELECT * FROM made").fetchall() == []
    connection.close()


def test_nan_and_lone_surrogates(connection: sqlite3.Connection) -> None:
    nan = float("nan")
    connection.execute("INSERT INTO t VALUES (?, ?)", (1, nan))
    connection.execute("INSERT INTO t VALUES (:id, :a)", {"id": 2, "a": nan})
    connection.executemany("INSERT INTO t VALUES (?, ?)", [(3, nan), [4, "x"]])
    with pytest.raises(UnicodeEncodeError):
        connection.execute("INSERT INTO t VALUES (5, ?)", ("\ud8ff",))
    connection.commit()
    assert connection.execute("SELECT a FROM t").fetchall() == [(None,), (None,), (None,), ("x",)]


def test_trace_and_text_factory(connection: sqlite3.Connection) -> None:
    seen: list[str] = []
    connection.set_trace_callback(seen.append)
    connection.text_factory = bytes
    connection.executemany("INSERT INTO t VALUES (?, ?)", [(1, "é")])
    assert connection.execute("SELECT * FROM t").fetchall() == [(1, "é".encode())]
    connection.set_trace_callback(None)
    connection.execute("SELECT 1")
    assert seen == ["BEGIN ", "INSERT INTO t VALUES (1, 'é')", "SELECT * FROM t"]


def test_copies_of_a_schema_that_an_old_sqlite_cannot_read(connection: sqlite3.Connection) -> None:
    connection.execute("CREATE VIEW v AS SELECT count(*), group_concat(a ORDER BY id) FROM t")
    with closing(sqlite3.connect(":memory:")) as one, closing(sqlite3.connect(":memory:")) as other:
        connection.backup(one)
        other.deserialize(one.serialize())
        assert other.execute("SELECT * FROM v").fetchall() == [(0, None)]


def test_server_sqlite_is_at_least_the_reported_version(connection: sqlite3.Connection) -> None:
    [version] = connection.execute("SELECT sqlite_version()").fetchone()
    assert (3, 53) <= sqlite3.sqlite_version_info <= tuple(map(int, version.split(".")))


def test_serialize_iterdump_and_backup(connection: sqlite3.Connection) -> None:
    connection.execute("INSERT INTO t VALUES (1, 'x')")
    with pytest.raises(sqlite3.ProgrammingError, match="commit"):
        connection.serialize()
    connection.commit()
    assert list(connection.iterdump()) == [
        "BEGIN TRANSACTION;",
        "CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT);",
        "INSERT INTO \"t\" VALUES(1,'x');",
        "COMMIT;",
    ]
    local = standard.connect(":memory:")
    connection.backup(local)
    assert local.execute("SELECT * FROM t").fetchall() == [(1, "x")]
    local.close()
    counterpart = sqlite3.connect(":memory:")
    connection.backup(counterpart)
    assert counterpart.execute("SELECT * FROM t").fetchall() == [(1, "x")]
    counterpart.execute("DELETE FROM t")
    counterpart.commit()
    counterpart.deserialize(connection.serialize())
    assert counterpart.execute("SELECT * FROM t").fetchall() == [(1, "x")]
    counterpart.close()


def test_a_blob_cannot_be_opened(connection: sqlite3.Connection) -> None:
    with pytest.raises(NotSupportedError, match="substr"):
        connection.blobopen("t", "a", 1)


def test_database_paths_and_uris(tmp_path: Path) -> None:
    file = tmp_path / "a b.db"
    address = f"file:{tmp_path}/a%20b.db"
    with pytest.raises(sqlite3.OperationalError, match="unable to open"):
        sqlite3.connect(f"{address}?mode=ro", uri=True)
    for name, uri in ((file, False), (f"{address}?mode=rw", True)):
        connection = sqlite3.connect(name, uri=uri)
        connection.execute("CREATE TABLE IF NOT EXISTS made (a)")
        connection.close()
        assert file.exists()
    shared = [sqlite3.connect("file:x?mode=memory&cache=shared", uri=True) for _ in range(2)]
    shared[0].execute("CREATE TABLE made (a)")
    assert shared[1].execute("SELECT * FROM made").fetchall() == []
    alone = sqlite3.connect("")
    with pytest.raises(sqlite3.OperationalError, match="no such table"):
        alone.execute("SELECT * FROM made")
    for connection in (*shared, alone):
        connection.close()
    reader = sqlite3.connect(f"{address}?mode=ro", uri=True)
    assert reader.execute("SELECT * FROM made").fetchall() == []
    with pytest.raises(sqlite3.OperationalError, match="readonly"):
        reader.execute("INSERT INTO made VALUES (1)")
    reader.close()


def test_total_changes_and_lastrowid(connection: sqlite3.Connection) -> None:
    cursor = connection.executemany("INSERT INTO t (a) VALUES (?)", [("x",), ("y",)])
    assert connection.total_changes == 2
    key = cursor.execute("INSERT INTO t (a) VALUES ('z')").lastrowid
    assert cursor.execute("UPDATE t SET a = 'w'").lastrowid == key == 3
    connection.executescript("DELETE FROM t; CREATE TABLE made (a)")
    assert connection.total_changes == 9


def test_every_import_finds_the_driver() -> None:
    names: dict[str, Any] = {}
    exec("from pyrqlite.sqlite3 import *; from pyrqlite.sqlite3 import dbapi2", names)
    assert names["connect"] is names["dbapi2"].connect is sqlite3.connect
    assert names["OperationalError"] is sqlite3.OperationalError
    assert not hasattr(sqlite3, "__path__")


def test_settings(connection: sqlite3.Connection) -> None:
    for setting in ("count_changes = OFF", "encoding = 'utf8'", "cell_size_check = ON"):
        connection.execute(f"PRAGMA {setting}")
    assert connection.execute("PRAGMA busy_timeout = 2500.0").fetchone() == (2500,)
    for name in ("legacy_alter_table", "recursive_triggers", "query_only"):
        assert connection.execute(f"PRAGMA {name}").fetchone() == (0,)
        connection.execute(f"PRAGMA {name} = 2")
        assert connection.execute(f"PRAGMA {name}").fetchone() == (1,)
    with pytest.raises(sqlite3.OperationalError, match="readonly"):
        connection.execute("PRAGMA user_version = 1")


def test_a_copy_gives_each_row_its_random_default(connection: sqlite3.Connection) -> None:
    connection.execute("CREATE TABLE made (id DEFAULT (hex(randomblob(9))), a)")
    copy = "INSERT INTO made (a) SELECT a FROM t ORDER BY id LIMIT 500;"
    assert connection.execute(copy).rowcount == 0
    connection.execute("INSERT INTO t VALUES (1, 'x'), (2, 'y')")
    connection.execute(copy)
    assert connection.execute("SELECT count(DISTINCT id) FROM made").fetchone() == (2,)


def test_autocommit_and_isolation_level_are_independent() -> None:
    with closing(
        sqlite3.connect(":memory:", autocommit=False, isolation_level="IMMEDIATE")
    ) as opened:
        assert opened.isolation_level == "IMMEDIATE"
        opened.execute("CREATE TABLE note AS SELECT 1")
        opened.commit()

        opened.execute("DELETE FROM note")
        opened.isolation_level = None
        opened.rollback()
        assert (opened.autocommit, opened.isolation_level) == (False, None)
        assert opened.execute("SELECT * FROM note").fetchall() == [(1,)]

        opened.rollback()
        opened.autocommit = sqlite3.LEGACY_TRANSACTION_CONTROL
        opened.execute("DELETE FROM note")
        assert not opened.in_transaction
