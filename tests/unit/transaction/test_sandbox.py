"""The private SQLite of a transaction."""

from __future__ import annotations

import apsw

from pyrqlite._plan.covers import Cover
from pyrqlite._plan.plan import plan
from pyrqlite._sandbox.sandbox import Attempt, Sandbox
from pyrqlite._sql.statement import parse
from tests.unit.sql.sqlite_oracle import schema_of


def test_a_row_without_its_parent_leaves_keys_enforced_and_statements_compiled() -> None:
    database = apsw.Connection(":memory:")
    database.execute("""
        PRAGMA foreign_keys = ON;
        CREATE TABLE product (id INTEGER PRIMARY KEY);
        CREATE TABLE shelf (id INTEGER PRIMARY KEY, product INTEGER REFERENCES product);
    """)
    schema = schema_of(database)
    sandbox = Sandbox(schema, "UTF-8")
    update = plan(parse("UPDATE shelf SET product = 9 WHERE id = ?"), schema).workspace
    compiled: list[int] = []

    def authorize(action: int, *_: object) -> int:
        compiled.append(action)
        return apsw.SQLITE_OK

    def load_and_update(key: int) -> Attempt:
        assert not isinstance(update, str)
        sandbox.load(Cover("shelf", ("id",), (key,)), [(key, 1)])
        return sandbox.run(update, [(key,)], range(0), {})

    sandbox._sqlite.authorizer = authorize
    assert load_and_update(1).missing
    sandbox.reset()  # its hooks are committed now
    sandbox.load(Cover("product", ("id",), (1,)), [(1,)])
    sandbox.load(Cover("product", ("id",), (9,)), [])
    assert "FOREIGN KEY" in str(load_and_update(2).error)
    compiled.clear()
    assert "FOREIGN KEY" in str(load_and_update(3).error)
    assert apsw.SQLITE_UPDATE not in compiled
