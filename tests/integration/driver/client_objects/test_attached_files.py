"""ATTACH opens a local file, which takes part in transactions but is not replicated."""

import sqlite3 as standard
import warnings
from contextlib import closing
from pathlib import Path

import apsw
import pytest

import pyrqlite
from pyrqlite import sqlite3
from pyrqlite.sqlite3 import redirect
from tests.integration.driver.client_objects.steps import run_all
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import Compare

pytestmark = pytest.mark.filterwarnings("ignore::pyrqlite.NotReplicatedWarning")


@pytest.fixture
def file(tmp_path: Path) -> str:
    with closing(standard.connect(tmp_path / "part.db")) as part:
        part.executescript("CREATE TABLE line (n); INSERT INTO line VALUES (1), (2)")
    return str(tmp_path / "part.db")


def lines(file: str) -> list[int]:
    with closing(standard.connect(file)) as part:
        return [n for [n] in part.execute("SELECT n FROM line")]


def test_statements_have_the_results_of_sqlite(compare: Compare) -> None:
    run_all(
        compare,
        """
        ATTACH ':memory:' AS "Other"
        ATTACH ':memory:' AS other
        CREATE TABLE other.log AS SELECT what || '!' AS what FROM log
        CREATE TABLE other.only (id INTEGER PRIMARY KEY, name)
        CREATE INDEX other.by_name ON only (name)
        CREATE VIEW other.shown AS SELECT what FROM log
        INSERT INTO only (name) SELECT name FROM customer ORDER BY id
        INSERT INTO log SELECT what FROM shown
        UPDATE main.customer SET secret = other.only.id FROM other.only WHERE only.name = customer.name
        DETACH other
        COMMIT
        SELECT * FROM log, customer ORDER BY what, id
        SELECT type, name FROM other.sqlite_master
        PRAGMA other.user_version = 7
        PRAGMA other.user_version
        PRAGMA user_version
        PRAGMA table_info(only)
        SELECT name FROM pragma_database_list WHERE name <> 'temp'
        VACUUM other
        DROP INDEX by_name
        DETACH other
        SELECT * FROM only
        """,
    )


def test_a_file_is_committed_with_the_cluster(connection: sqlite3.Connection, file: str) -> None:
    connection.execute("ATTACH ? AS part", (file,))
    with pytest.warns(pyrqlite.NotReplicatedWarning, match="part.db"):
        connection.execute("INSERT INTO line SELECT count(*) FROM log")
    with warnings.catch_warnings(action="error"):
        connection.execute("INSERT INTO line SELECT count(*) FROM log")
    connection.execute("INSERT INTO log SELECT n FROM part.line")
    assert lines(file) == [1, 2]
    connection.commit()
    assert lines(file) == [1, 2, 3, 3]
    assert connection.execute("SELECT count(*) FROM log").fetchone() == (7,)


def test_a_locked_file_fails_the_cluster_commit_too(
    connection: sqlite3.Connection, file: str
) -> None:
    connection.executescript(f"PRAGMA busy_timeout = 0; ATTACH '{file}' AS part")
    with closing(apsw.Connection(file)) as reader:
        reader.execute("BEGIN; SELECT * FROM line").fetchall()
        connection.execute("DELETE FROM line")
        connection.execute("DELETE FROM log")
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            connection.commit()
    connection.rollback()
    assert lines(file) == [1, 2]
    assert connection.execute("SELECT count(*) FROM log").fetchone() == (3,)


def test_a_file_may_be_read_only(connection: sqlite3.Connection, file: str) -> None:
    connection.execute("ATTACH ? AS part", (f"file:{file}?mode=ro",))
    with pytest.raises(sqlite3.OperationalError, match="readonly"):
        connection.execute("DELETE FROM line")


def test_two_copies_of_sqlite_do_not_share_a_wal(connection: sqlite3.Connection, file: str) -> None:
    with closing(standard.connect(file)) as other:
        other.executescript("PRAGMA journal_mode = WAL; INSERT INTO line VALUES (3)")
        with pytest.raises(sqlite3.NotSupportedError, match="close the other connection first"):
            connection.execute("ATTACH ? AS part", (file,))
    for name in ("part", "again"):
        connection.execute(f"ATTACH ? AS {name}", (file,))
    assert connection.execute("SELECT count(*) FROM again.line").fetchone() == (3,)


def test_a_cluster_cannot_be_attached(server: RunningServer, tmp_path: Path, file: str) -> None:
    path = str(tmp_path / "app.db")
    with redirect(path, server.url), closing(standard.connect(path)) as connection:
        for name in (path, f"file:{path}?mode=ro", server.url):
            with pytest.raises(sqlite3.NotSupportedError, match="refers to a cluster"):
                connection.execute("ATTACH ? AS other", (name,))
        connection.execute("ATTACH ? AS part", (file,))
        listed = {name: path for _, name, path in connection.execute("PRAGMA database_list")}
        assert (listed["main"], listed["part"]) == (path, file)


def test_native_connections_refuse_attach(server: RunningServer, file: str) -> None:
    with closing(pyrqlite.connect(server.url)) as own, pytest.raises(pyrqlite.NotSupportedError):
        own.execute("ATTACH ? AS part", (file,))


def test_a_file_is_indexed_and_analyzed_as_in_sqlite(compare: Compare) -> None:
    run_all(
        compare,
        """
        ATTACH ':memory:' AS part
        CREATE TABLE part.seen (path TEXT UNIQUE, size)
        INSERT INTO seen VALUES ('ab', 1), ('aa', 2)
        SELECT size FROM seen WHERE path GLOB 'a*'
        COMMIT
        ANALYZE part
        SELECT tbl, stat FROM part.sqlite_stat1
        """,
    )


def test_a_transaction_keeps_its_view_of_a_file(connection: sqlite3.Connection, file: str) -> None:
    connection.execute("ATTACH ? AS part", (file,))
    connection.execute("BEGIN")
    connection.execute("SELECT * FROM line").fetchall()

    with closing(apsw.Connection(file)) as writer, pytest.raises(apsw.BusyError):
        writer.execute("DELETE FROM line")


def test_a_pragma_that_writes_a_file_warns_too(connection: sqlite3.Connection, file: str) -> None:
    connection.execute("ATTACH ? AS part", (file,))

    with pytest.warns(pyrqlite.NotReplicatedWarning, match="part.db"):
        connection.execute("PRAGMA part.user_version = 7")


def test_a_read_only_connection_cannot_write_a_file(
    server: RunningServer, tmp_path: Path, file: str
) -> None:
    path = tmp_path / "app.db"
    with (
        redirect(path, server.url),
        closing(standard.connect(f"file:{path}?mode=ro", uri=True)) as connection,
    ):
        connection.execute("ATTACH ? AS part", (file,))
        with pytest.raises(sqlite3.OperationalError, match="readonly"):
            connection.execute("DELETE FROM line")


def test_a_view_cannot_read_the_setting_of_another_database(
    connection: sqlite3.Connection,
) -> None:
    connection.executescript("""
        ATTACH ':memory:' AS part;
        CREATE VIEW part.setting AS SELECT * FROM pragma_synchronous('part');
    """)

    with pytest.raises(sqlite3.NotSupportedError, match="read it in the query"):
        connection.execute("SELECT * FROM setting")
