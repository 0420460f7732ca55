"""A retried transaction locks the database from its fourth attempt, so it cannot starve."""

import json
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite import Connection
from pyrqlite._transport.sans_io import Request
from rqlite_embedded import EmbeddedServer, Options
from tests.support.clients import Connect, as_another_client, query, write_unless_locked
from tests.support.io_modes import IOMode
from tests.support.meter import count_requests

INSERT = "INSERT INTO t (a) VALUES (0)"


@pytest.mark.parametrize("clause", ["", "FOR UPDATE"])
def test_fourth_attempt_blocks_plain_writers(
    clause: str, client: Connection, connect: Connect, io_mode: IOMode
) -> None:
    rival, bystander, overtaken = connect(autocommit=True, lock_timeout=0), connect(), []

    def work(connection: Connection) -> None:
        query(bystander, "SELECT * FROM u")  # the lock must not go to this connection
        bystander.rollback()
        keys = query(connection, f"SELECT id FROM t WHERE a = 0 {clause}")
        overtaken.append(write_unless_locked(rival, INSERT))
        connection.execute("INSERT INTO k VALUES ('pending', ?)", [len(keys)])

    io_mode.run_transaction(client, work)
    assert overtaken == [True, True, True, False]
    assert query(client, "SELECT value FROM k") == [(3,)]
    assert write_unless_locked(rival, INSERT)


def report_overtaken_five_times(rival: Connection) -> Callable[[Connection], int]:
    def report(connection: Connection) -> int:
        count = len(query(connection, "SELECT * FROM t"))
        if count < 5:
            as_another_client(rival.execute, INSERT)
        query(connection, "SELECT count(*) FROM t")
        return count

    return report


def test_query_only_connection_takes_no_lock(
    client: Connection, connect: Connect, io_mode: IOMode
) -> None:
    client.execute("PRAGMA query_only = ON")
    rival = connect(autocommit=True, lock_timeout=0)
    assert io_mode.run_transaction(client, report_overtaken_five_times(rival)) == 5


def test_user_who_may_only_read_keeps_retrying(tmp_path: Path) -> None:
    users = [{"username": name, "password": "secret", "perms": [name]} for name in ("all", "query")]
    (tmp_path / "users.json").write_text(json.dumps(users))
    with (
        EmbeddedServer(None, Options(auth=str(tmp_path / "users.json"))) as server,
        closing(pyrqlite.connect(server.url, user="all", password="secret")) as rival,
        closing(pyrqlite.connect(server.url, user="query", password="secret")) as reader,
    ):
        rival.autocommit = True
        rival.execute("CREATE TABLE t (a)")
        assert pyrqlite.run_transaction(reader, report_overtaken_five_times(rival)) == 5
        assert not reader._session.database.locks.has_pending_deletes


@pytest.mark.parametrize(("rows", "locks_early"), [(2000, False), (2001, True)])
def test_large_commit_locks_after_one_conflict(
    client: Connection, connect: Connect, rows: int, locks_early: bool
) -> None:
    site, runs = connect(autocommit=True, lock_timeout=0), []
    site.execute(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?) "
        "INSERT INTO t (id, a) SELECT i, i FROM n ORDER BY i",
        [rows],
    )

    def insert_first(request: Request) -> None:
        if request.path != "/db/query" and b"DELETE FROM t " in (request.body or b""):
            runs.append(write_unless_locked(site, INSERT))

    count_requests(client).before = insert_first
    assert client.execute("DELETE FROM t WHERE a > 0").rowcount == rows
    client.commit()
    assert (len(runs) <= 4) is locks_early
    assert query(site, "SELECT a FROM t") == [(0,)] * sum(runs)
    assert write_unless_locked(site, INSERT)
