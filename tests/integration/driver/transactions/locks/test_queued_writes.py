"""A write with `queue=True` does not wait for the database lock, even if it cannot be queued."""

import pytest

from pyrqlite import OperationalError
from tests.support.clients import query
from tests.support.io_modes import sync_only
from tests.support.waiting import keep

io_mode = sync_only

SCHEMA = """
    CREATE TABLE star (id INTEGER PRIMARY KEY, name);
    CREATE TABLE gone (name);
    CREATE TRIGGER leaves AFTER DELETE ON star BEGIN INSERT INTO gone VALUES (old.name); END;
    INSERT INTO star VALUES (1, 'a');
"""
REPLACE = "REPLACE INTO star VALUES (1, ?) RETURNING *"


@pytest.mark.every_case
@pytest.mark.parametrize(
    "mode", [{"autocommit": True}, {"isolation_level": None}], ids=["autocommit", "sqlite3"]
)
def test_write_that_needs_a_hidden_transaction(connect, other, clock, mode):
    other.executescript(SCHEMA)
    holder = connect(process=1)
    holder.execute("BEGIN IMMEDIATE")
    clock.each_round = lambda: keep(holder)
    writer = connect(lock_timeout=2, **mode)
    writer.execute("PRAGMA recursive_triggers = ON")

    writer.execute(REPLACE, ["b"], queue=True)
    writer.executemany(REPLACE, [["c"], ["d"]], queue=True)

    assert clock.now == 0
    assert query(other, "SELECT name FROM gone") == [("a",), ("b",), ("c",)]
    with pytest.raises(OperationalError, match="database is locked"):
        writer.execute(REPLACE, ["e"])
