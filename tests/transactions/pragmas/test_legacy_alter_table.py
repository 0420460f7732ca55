"""PRAGMA legacy_alter_table has the same effect as in SQLite, and no node keeps the setting."""

from __future__ import annotations

import sqlite3 as standard
from contextlib import closing
from typing import Any

import pytest

from pyrqlite import sqlite3
from tests.support.node_contents import contents, replay, rows, wait_for_replication
from tests.support.rqlited import NodeOptions
from tests.support.servers import ClusterFactory

SCHEMA = """
CREATE TABLE owner (id INTEGER PRIMARY KEY, name TEXT UNIQUE);
CREATE TABLE pet (name TEXT PRIMARY KEY, owner_id REFERENCES owner ON DELETE CASCADE);
CREATE VIRTUAL TABLE search USING fts5(text);
CREATE VIEW names AS SELECT name FROM owner UNION SELECT name FROM pet;
INSERT INTO owner VALUES (1, 'Ann');
INSERT INTO pet VALUES ('Rex', 1);
"""
ON, OFF = "PRAGMA legacy_alter_table = ON", "PRAGMA legacy_alter_table = OFF"
FAILING = "ALTER TABLE owner RENAME TO search"
REBUILD = [
    "INSERT INTO search VALUES ('a'), ('b'), ('c')",
    ON,
    "ALTER TABLE owner RENAME TO former",
    "CREATE TABLE rebuilt (id INTEGER PRIMARY KEY, name TEXT NOT NULL)",
    "INSERT INTO rebuilt SELECT * FROM former ORDER BY id",
    "ALTER TABLE rebuilt RENAME TO owner",
    "INSERT INTO owner VALUES (2, 'Bob')",
    "DELETE FROM former",
    "SELECT * FROM names ORDER BY 1",
    OFF,
    "ALTER TABLE pet RENAME TO animal",
]
WITH_ERROR = [*REBUILD[:-2], FAILING, *REBUILD[-2:]]
STATE = ["SELECT name, sql FROM sqlite_master ORDER BY 1", "SELECT * FROM names ORDER BY 1"]
PROGRAMS = {
    "autocommit": WITH_ERROR,
    "transaction": ["BEGIN", *WITH_ERROR, *STATE, "COMMIT"],
    "script": ["; ".join(REBUILD)],
    "failed dry run": [ON, "BEGIN", FAILING, "ROLLBACK", *REBUILD[-2:]],
}


def outcome(connection: Any, sql: str) -> Any:
    try:
        return (connection.executescript if ";" in sql else connection.execute)(sql).fetchall()
    except standard.OperationalError as error:
        return str(error)


def compare(url: str, program: list[str]) -> None:
    with (
        closing(sqlite3.connect(url, isolation_level=None)) as connection,
        closing(standard.connect(":memory:", isolation_level=None)) as oracle,
    ):
        for sql in (SCHEMA, *program, *STATE):
            assert outcome(connection, sql) == outcome(oracle, sql), sql


@pytest.mark.parametrize("keys", ["ON", "OFF"])
@pytest.mark.parametrize("program", PROGRAMS)
def test_renames_match_sqlite(fk_server: str, keys: str, program: str) -> None:
    compare(fk_server, [f"PRAGMA foreign_keys = {keys}", *PROGRAMS[program]])


def test_a_failed_script_keeps_its_earlier_renames(fk_server: str) -> None:
    compare(fk_server, ["PRAGMA foreign_keys = ON", "; ".join(WITH_ERROR)])


@pytest.mark.cluster
@pytest.mark.parametrize("foreign_keys", [False, True])
def test_nodes_agree_after_a_restart(cluster_factory: ClusterFactory, foreign_keys: bool) -> None:
    cluster = cluster_factory(options=NodeOptions(foreign_keys=foreign_keys))
    after_error = [ON, FAILING, OFF, "ALTER TABLE animal RENAME TO pet"]
    compare(cluster.leader().url, [*PROGRAMS["transaction"], *after_error])
    wait_for_replication(cluster)
    before = contents(cluster.leader()), rows(cluster.leader(), STATE[0])
    replay(cluster)
    assert [(contents(node), rows(node, STATE[0])) for node in cluster.nodes] == [before] * 3
