"""Writes that depend on a trigger's time or random value survive on all nodes, also after a crash."""

from contextlib import closing

import pytest

import pyrqlite
from tests.support.clients import query
from tests.support.node_contents import differing_tables, rows, wait_for_replication
from tests.support.secured import SecuredCluster

pytestmark = pytest.mark.cluster

COUNT = 50
SCHEMA = """
    CREATE TABLE article (id INTEGER PRIMARY KEY, edits, updated_at);
    CREATE TRIGGER touch AFTER UPDATE ON article BEGIN
        UPDATE article SET updated_at = strftime('%Y-%m-%d %H:%M:%f', 'now') WHERE id = new.id;
    END;

    CREATE TABLE booking (starts);
    CREATE TABLE payment (amount);
    CREATE TRIGGER not_past BEFORE INSERT ON booking WHEN new.starts < datetime('now') BEGIN
        SELECT RAISE(ABORT, 'past');
    END;

    CREATE TABLE person (id INTEGER PRIMARY KEY, uid UNIQUE);
    CREATE TABLE note (uid REFERENCES person (uid));
    CREATE TRIGGER identify AFTER INSERT ON person BEGIN
        UPDATE person SET uid = hex(randomblob(8)) WHERE id = new.id;
    END;
"""
KEPT = """
    SELECT (SELECT count(*) FROM article WHERE edits = 2), (SELECT count(*) FROM payment),
        (SELECT count(*) FROM note JOIN person USING (uid))
"""


def assert_nothing_is_lost(cluster: SecuredCluster) -> None:
    wait_for_replication(cluster)
    assert [rows(node, KEPT) for node in cluster.nodes] == [[(COUNT, COUNT, COUNT)]] * 3
    assert differing_tables(cluster) == set()


def test_acknowledged_writes_are_on_every_node(cluster: SecuredCluster) -> None:
    with (
        closing(pyrqlite.connect(cluster.url(), autocommit=True)) as db,
        # With this clock, each booking is in the past by the time that a node applies it.
        closing(pyrqlite.connect(cluster.url(), clock=lambda: 1e9)) as earlier,
    ):
        db.executescript(SCHEMA)
        for key in range(COUNT):
            db.execute("INSERT INTO article (id) VALUES (?)", (key,))
            db.execute("UPDATE article SET edits = 1 WHERE id = ?", (key,))
            [(seen,)] = query(db, "SELECT updated_at FROM article WHERE id = ?", key)
            db.execute("UPDATE article SET edits = 2 WHERE id = ? AND updated_at = ?", (key, seen))

            earlier.execute("INSERT INTO booking VALUES (datetime('now', '+1 minute'))")
            earlier.execute("INSERT INTO payment VALUES (1)")
            earlier.commit()

            db.execute("INSERT INTO person (id) VALUES (?)", (key,))
            [(uid,)] = query(db, "SELECT uid FROM person WHERE id = ?", key)
            db.execute("INSERT INTO note VALUES (?)", (uid,))

    assert_nothing_is_lost(cluster)

    node = cluster.leader()
    node.kill()
    cluster.start_again(node)
    assert_nothing_is_lost(cluster)
