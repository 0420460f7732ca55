"""`load` and `boot` refuse every kind of copy of a local replica, and accept real backups."""

import asyncio
import gzip
import io
import shutil
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import apsw
import pytest

import pyrqlite
import pyrqlite.aio
from pyrqlite._cli import main
from pyrqlite._sql.schema import REPLICA_ID
from pyrqlite.admin._backup import raft_log, source_checks
from tests.support.clients import Connect
from tests.support.meter import count_requests
from tests.support.servers import RunningServer

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="replicas need Unix")

Output = pytest.CaptureFixture[str]
REFUSAL = "is a local replica"
BLOG = """
    CREATE TABLE post (id INTEGER PRIMARY KEY, title);
    CREATE VIRTUAL TABLE search USING fts5(title);
    CREATE TRIGGER add_to_search AFTER INSERT ON post BEGIN
        INSERT INTO search VALUES (NEW.title);
    END;
    INSERT INTO post VALUES (1, 'first');
"""
COPIES = ["replica.db", "cp.db", "cp.db.gz", "pages.db", "vacuumed.db", "dump.sql", "rebuilt.db"]


@pytest.fixture
def blog(
    server: RunningServer,
    connect_autocommit: Connect,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> pyrqlite.Connection:
    """A connection to a database with a trigger. The working directory has the `COPIES`."""
    monkeypatch.chdir(tmp_path)
    connection = connect_autocommit(server.url)
    connection.executescript(BLOG)

    with closing(pyrqlite.connect(server.url, replica="replica.db", autocommit=True)) as reader:
        assert reader.replica is not None
        assert reader.replica.wait(timeout=60)

        # This row reaches the replica through its WAL.
        connection.execute("INSERT INTO post VALUES (2, 'second')")
        reader.rollback()
        assert reader.execute("SELECT count(*) FROM post").fetchall() == [(2,)]
    assert Path("replica.db-wal").stat().st_size

    shutil.copy("replica.db", "cp.db")
    Path("cp.db.gz").write_bytes(gzip.compress(Path("cp.db").read_bytes()))

    with closing(apsw.Connection("replica.db", apsw.SQLITE_OPEN_READONLY)) as replica:
        replica.execute("VACUUM INTO 'vacuumed.db'")
        with (
            closing(apsw.Connection("pages.db")) as copy,
            copy.backup("main", replica, "main") as backup,
        ):
            backup.step()

    with closing(sqlite3.connect("pages.db")) as pages:
        dump = "\n".join(pages.iterdump())
    Path("dump.sql").write_text(dump)
    with closing(sqlite3.connect("rebuilt.db")) as rebuilt:
        rebuilt.executescript(dump)

    return connection


def assert_trigger_works(connection: pyrqlite.Connection) -> None:
    connection.execute("INSERT INTO post VALUES (3, 'third')")
    assert connection.execute("SELECT title FROM search('third')").fetchall() == [("third",)]


@pytest.mark.parametrize("method", ["load", "boot"])
@pytest.mark.parametrize("check", [True, False])
def test_method(blog: pyrqlite.Connection, method: str, check: bool) -> None:
    send = getattr(blog.admin, method)
    sent = count_requests(blog)

    for name in COPIES:
        for file in (name, io.BytesIO(Path(name).read_bytes())):
            with pytest.raises(pyrqlite.ProgrammingError, match=REFUSAL):
                send(file, check=check)

    assert sent.requests == []


@pytest.mark.parametrize("method", ["load", "boot"])
def test_coroutine(blog: pyrqlite.Connection, server: RunningServer, method: str) -> None:
    async def send(name: str) -> None:
        connection = await pyrqlite.aio.connect(server.url)
        try:
            await getattr(connection.admin, method)(name)
        finally:
            await connection.close()

    for name in COPIES:
        with pytest.raises(pyrqlite.ProgrammingError, match=REFUSAL):
            asyncio.run(send(name))

    assert_trigger_works(blog)


@pytest.mark.parametrize(
    "command", ["load", "boot", "load --dry-run", "load --force --no-check --allow-missing"]
)
def test_command(
    blog: pyrqlite.Connection,
    server: RunningServer,
    monkeypatch: pytest.MonkeyPatch,
    capsys: Output,
    command: str,
) -> None:
    for name in COPIES:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(Path(name).read_bytes())))
        for file in (name, "-"):
            assert main([*command.split(), "--yes", server.url, file]) == 1
            assert REFUSAL in capsys.readouterr().err

    assert_trigger_works(blog)


def test_large_replica_is_not_referred_to_boot(
    blog: pyrqlite.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(raft_log, "MAX_LOAD_BYTES", 1000)
    with pytest.raises(pyrqlite.ProgrammingError, match=REFUSAL):
        blog.admin.load("cp.db.gz")


def test_replica_whose_tables_are_still_in_its_wal(blog: pyrqlite.Connection) -> None:
    with closing(apsw.Connection("new.db")) as main_file:
        main_file.pragma("application_id", REPLICA_ID)

    with pytest.raises(pyrqlite.ProgrammingError, match=REFUSAL):
        blog.admin.load("new.db")


def test_backup_of_a_cluster_with_a_replica(blog: pyrqlite.Connection) -> None:
    blog.execute("PRAGMA application_id = 7")
    blog.admin.backup("backup.db")
    blog.admin.backup("backup.sql", fmt="sql")

    blog.executescript("DROP TABLE post; DROP TABLE search")
    blog.admin.load("backup.sql")
    assert_trigger_works(blog)

    blog.admin.load("backup.db")
    assert_trigger_works(blog)
    assert blog.execute("PRAGMA application_id").fetchall() == [(7,)]


def test_backup_of_a_cluster_that_another_tool_restored_from_a_replica(
    blog: pyrqlite.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as another_tool:
        another_tool.setattr(source_checks, "refuse_replica", lambda *_: None)
        blog.admin.load("pages.db")

    blog.execute("INSERT INTO post VALUES (3, 'third')")
    blog.admin.backup("backup.db")
    blog.admin.backup("backup.sql", fmt="sql")

    for name in ("backup.sql", "backup.db"):
        blog.execute("DROP TABLE post")
        blog.admin.load(name)
        assert blog.execute("SELECT count(*) FROM post").fetchall() == [(3,)]
