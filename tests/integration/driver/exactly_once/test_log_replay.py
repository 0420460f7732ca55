"""The idempotency key table is unchanged after a node replays its log."""

from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite._database.system_tables.idempotency_keys import IdempotencyKeys
from pyrqlite._plan.binding.system_table_names import IDEMPOTENCY_KEYS
from tests.support.node_contents import snapshot
from tests.support.rqlited import RqlitedNode, wait_until
from tests.support.servers import NodeFactory

pytestmark = pytest.mark.main

WRITES = (
    "INSERT INTO t (n) VALUES (5)",
    "INSERT INTO t (n) VALUES (5), (6)",
    "INSERT INTO t VALUES (1, 0) ON CONFLICT DO UPDATE SET n = n + 1",
    "INSERT OR IGNORE INTO t VALUES (1, 0)",
    "INSERT INTO t (n) SELECT n FROM t WHERE id = 1 ORDER BY id",
    "INSERT INTO keyless VALUES ('a')",
    "INSERT INTO shown VALUES (3)",
    "UPDATE t SET n = n + 1",
    "DELETE FROM t WHERE id = -1",
    "CREATE TABLE u (a)",
    "DROP TABLE u",
    "PRAGMA user_version = 3",
)
SETUP = """
CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER);
CREATE TABLE keyless (a TEXT PRIMARY KEY) WITHOUT ROWID;
CREATE VIEW shown AS SELECT n FROM t;
CREATE TRIGGER shown_insert INSTEAD OF INSERT ON shown BEGIN INSERT INTO t (n) VALUES (new.n); END;
CREATE TABLE remembered (rowid_before INTEGER);
INSERT INTO t VALUES (7777, 1);
"""


def rows(node: RqlitedNode, table: str) -> list[list[Any]]:
    """Return the rows in this node's local copy of `table`."""
    response = node.send("GET", f"/db/query?level=none&q=SELECT%20*%20FROM%20{table}").json
    return response["results"][0]["values"]


def test_key_table_does_not_depend_on_node_connection_state(
    rqlited_factory: NodeFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Give each write its own slot, so that the counts of all writes are compared.
    monkeypatch.setattr(IdempotencyKeys, "release", lambda *_, **__: None)
    node = rqlited_factory()
    options: dict[str, Any] = {"autocommit": True, "exactly_once": True}
    with closing(pyrqlite.connect(node.url, **options)) as connection:
        connection.executescript(SETUP)
        node.send("POST", "/db/execute", b'["INSERT INTO t VALUES (8888, 1)"]')
        snapshot(node)
        # This write shows whether the node's connection still has its last rowid.
        node.send("POST", "/db/execute", b'["INSERT INTO remembered VALUES (last_insert_rowid())"]')
        for sql in WRITES:
            connection.execute(sql)
        connection.executemany("INSERT INTO t (n) VALUES (?)", [(1,), (2,)])
        connection.executemany("UPDATE t SET n = n + ?", [(1,), (2,)])
        connection.isolation_level = "SERIALIZABLE"
        connection.execute("UPDATE t SET n = 0 WHERE id = 1")
        connection.commit()
    before = {table: rows(node, table) for table in (IDEMPOTENCY_KEYS, "t", "remembered")}
    assert len(before[IDEMPOTENCY_KEYS]) == len(WRITES) + 4
    node.kill()
    node.restart()
    node.wait_ready()
    # The node may still be replaying its log.
    count = len(before[IDEMPOTENCY_KEYS])
    wait_until(lambda: len(rows(node, IDEMPOTENCY_KEYS)) == count, what="the log is replayed")
    after = {table: rows(node, table) for table in before}
    assert after["remembered"] != before["remembered"]
    assert (after[IDEMPOTENCY_KEYS], after["t"]) == (before[IDEMPOTENCY_KEYS], before["t"])
