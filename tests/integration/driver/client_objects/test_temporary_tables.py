"""A TEMP table is private to its connection and takes part in that connection's transactions."""

import os
import subprocess
import sys

import pytest

import pyrqlite
from pyrqlite import Connection
from tests.support.clients import Connect, query
from tests.support.servers import RunningServer

SEEN = "CREATE TEMP TABLE seen (id INTEGER PRIMARY KEY, a)"


@pytest.fixture(autouse=True)
def _tables(client: Connection, other: Connection) -> None:
    other.execute("INSERT INTO t (id, a) VALUES (1, 10), (2, 20)")
    client.execute(SEEN)
    client.commit()


def test_temp_table_is_private_to_its_connection(client: Connection, other: Connection) -> None:
    with pytest.raises(pyrqlite.ProgrammingError, match="no such table: seen"):
        other.execute("SELECT * FROM seen")
    other.execute(SEEN)
    assert other.execute("INSERT INTO seen (a) VALUES (1)").lastrowid == 1
    assert query(client, "SELECT * FROM seen") == []


def test_temp_writes_are_transactional(client: Connection) -> None:
    for end, rows in ((client.rollback, []), (client.commit, [(1, 10)])):
        client.execute("INSERT INTO seen SELECT id, a FROM t WHERE id = 1")
        assert client.in_transaction
        end()
        assert query(client, "SELECT * FROM seen") == rows


def test_a_block_undoes_only_its_own_writes(client: Connection) -> None:
    def fail(key: int) -> None:
        with client.transaction():
            client.execute("INSERT INTO seen VALUES (?, 1)", (key,))
            client.execute("INSERT INTO t (id) SELECT min(id) FROM seen")

    with client.transaction():
        client.execute("INSERT INTO seen VALUES (1, 1)")
        for key in (2, 3):
            with pytest.raises(pyrqlite.IntegrityError):
                fail(key)
    assert query(client, "SELECT id FROM seen") == [(1,)]


def test_a_conflict_undoes_both_sides(client: Connection, other: Connection) -> None:
    client.execute("INSERT INTO seen SELECT id, a FROM t")
    client.execute("INSERT INTO plain SELECT * FROM seen")
    other.execute("UPDATE t SET a = 0")
    with pytest.raises(pyrqlite.SerializationError):
        client.commit()
    client.rollback()
    assert query(client, "SELECT * FROM seen UNION ALL SELECT * FROM plain") == []


def test_a_deferred_foreign_key_fails_both_commits(connect: Connect, other: Connection) -> None:
    one = connect()
    one._session.state.foreign_keys = True
    one.execute(
        "CREATE TEMP TABLE node (id PRIMARY KEY, up REFERENCES node DEFERRABLE INITIALLY DEFERRED)"
    )
    one.execute("INSERT INTO node VALUES (1, 2)")
    one.execute("DELETE FROM t")
    with pytest.raises(pyrqlite.IntegrityError, match="FOREIGN KEY"):
        one.commit()
    assert query(other, "SELECT count(*) FROM t") == [(2,)]


def test_a_stream_reads_the_temp_table_that_shadows_a_server_table(client: Connection) -> None:
    client.execute("CREATE TEMP TABLE t AS SELECT id + 5 AS id FROM t")
    assert list(client.cursor().stream("SELECT id FROM t ORDER BY id", size=1)) == [(6,), (7,)]


def test_temp_writes_cannot_be_queued(other: Connection) -> None:
    other.execute("CREATE TEMP TABLE t (id)")
    with pytest.raises(pyrqlite.NotSupportedError, match="queue"):
        other.execute("DELETE FROM t", queue=True)


@pytest.mark.parametrize("autocommit", [False, True])
def test_each_row_of_executemany_sees_earlier_rows(client: Connection, autocommit: bool) -> None:
    client.autocommit = autocommit
    client.execute("INSERT INTO t (id, a) VALUES (10, 2), (20, 7)")
    client.execute("INSERT INTO seen VALUES (1, 0)")
    step = "INSERT INTO seen SELECT t.a, ?1 + 1 FROM t, seen WHERE t.id = seen.id AND seen.a = ?1"
    with pytest.raises(pyrqlite.IntegrityError):
        client.executemany(step, [(0,), (1,), (0,)])
    assert client.executemany(step, [(0,), (1,), (2,)]).rowcount == 3
    assert query(client, "SELECT id FROM seen ORDER BY a") == [(1,), (10,), (2,), (20,)]


def test_a_failed_rebuild_through_a_temp_table_loses_no_rows(
    client: Connection, other: Connection
) -> None:
    rebuild = """
        CREATE TEMP TABLE kept AS SELECT id, a FROM t;
        DROP TABLE t;
        CREATE TABLE t (id INTEGER PRIMARY KEY, a CHECK (a < {}));
        INSERT INTO t SELECT * FROM kept;
        DROP TABLE kept;
    """
    with pytest.raises(pyrqlite.IntegrityError):
        client.executescript(rebuild.format(15))
    assert query(other, "SELECT id, a FROM t") == [(1, 10), (2, 20)]
    client.executescript(rebuild.format(25))
    assert not client.in_transaction
    assert query(other, "SELECT * FROM t") == [(1, 10), (2, 20)]


FORK = """
import os, sys, pyrqlite

connection = pyrqlite.connect(sys.argv[1])
connection.execute("CREATE TEMP TABLE seen AS SELECT 1")
if (child := os.fork()) == 0:
    connection.rollback()
    connection.execute("CREATE TEMP TABLE seen AS SELECT 2")
    connection.close()
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
connection.commit()
assert connection.execute("SELECT * FROM seen").fetchall() == [(1,)]
"""


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="there are no forks here")
def test_a_forked_process_has_its_own_temp_tables(server: RunningServer) -> None:
    subprocess.run([sys.executable, "-c", FORK, server.url], timeout=60, check=True)
