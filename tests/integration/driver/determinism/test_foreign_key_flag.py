"""A connection's foreign key setting holds on nodes with any `-fk` flag, also in a replay."""

from collections.abc import Callable
from contextlib import closing
from dataclasses import replace

import pytest

import pyrqlite
from pyrqlite import Connection, IntegrityError
from tests.support.clients import write_by_queue
from tests.support.meter import measure
from tests.support.node_contents import contents, post
from tests.support.rqlited import NodeOptions
from tests.support.servers import NodeFactory

pytestmark = [pytest.mark.rqlited, pytest.mark.parametrize("has_flag", [False, True])]

SCHEMA = """
    CREATE TABLE parent (id INTEGER PRIMARY KEY);
    CREATE TABLE child (parent REFERENCES parent ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED);
    INSERT INTO parent VALUES (1), (2), (3), (4), (5);
    INSERT INTO child SELECT id FROM parent;
"""
WAYS: list[Callable[[Connection, str], object]] = [
    lambda connection, sql: connection.execute(sql),
    lambda connection, sql: connection.execute(f"{sql} RETURNING id + 1"),
    lambda connection, sql: connection.executescript(sql),
    lambda connection, sql: pyrqlite.run_transaction(connection, lambda each: each.execute(sql)),
    write_by_queue,
]


@pytest.mark.every_case
@pytest.mark.parametrize("setting", [None, False, True])
def test_replay_with_the_other_flag(
    rqlited_factory: NodeFactory, has_flag: bool, setting: bool | None
) -> None:
    node = rqlited_factory(NodeOptions(foreign_keys=has_flag))
    with closing(pyrqlite.connect(node.url, autocommit=True, foreign_keys=setting)) as connection:
        connection.executescript(SCHEMA)
        for key, way in enumerate(WAYS, 1):
            way(connection, f"DELETE FROM parent WHERE id = {key}")
    stored = contents(node)
    assert len(stored["child"]) == (0 if (has_flag if setting is None else setting) else 5)

    node.kill()
    node.options = replace(node.options, foreign_keys=not has_flag)
    node.restart()
    node.wait_ready()

    post(node, "/db/query?level=strong", ["SELECT 1"])
    assert contents(node) == stored


def test_setting_ends_with_the_request(rqlited_factory: NodeFactory, has_flag: bool) -> None:
    node = rqlited_factory(NodeOptions(foreign_keys=has_flag))
    with closing(
        pyrqlite.connect(node.url, autocommit=True, foreign_keys=not has_flag)
    ) as connection:
        connection.executescript(SCHEMA)
        connection.execute("DELETE FROM parent WHERE id = 1")
        cost = measure(lambda: connection.execute("DELETE FROM parent WHERE id = 2"))
        with pytest.raises(IntegrityError):
            connection.execute("UPDATE parent SET id = 4 WHERE id = 3")

    post(node, "/db/execute", ["DELETE FROM parent WHERE id = 5"])

    assert (len(cost.requests), cost.entries) == (1, 1)
    assert contents(node)["child"] == [
        f"[{key}]" for key in ((1, 2, 3, 4) if has_flag else (3, 4, 5))
    ]


def test_deferred_key_is_checked_at_commit(rqlited_factory: NodeFactory, has_flag: bool) -> None:
    node = rqlited_factory(NodeOptions(foreign_keys=has_flag))
    with closing(pyrqlite.connect(node.url, foreign_keys=True)) as connection:
        connection.executescript(SCHEMA)
        connection.execute("INSERT INTO child VALUES (6)")
        connection.execute("INSERT INTO parent VALUES (6)")
        connection.commit()

        connection.execute("INSERT INTO child VALUES (7)")
        with pytest.raises(IntegrityError, match="FOREIGN KEY"):
            connection.commit()

    assert len(contents(node)["child"]) == 6
