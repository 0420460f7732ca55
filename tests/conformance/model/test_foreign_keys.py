"""Each kind of write on tables with several foreign keys: trees, cycles and diamonds."""

from collections.abc import Iterator
from itertools import islice, product

import pytest

from tests.conformance.model.program import Program
from tests.conformance.model.search import Checker
from tests.support.generators.steps import Step
from tests.support.properties import SCALE

pytestmark = pytest.mark.parametrize(
    "checker", ["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)], indirect=True
)

ACTIONS = [
    "",
    "DEFERRABLE INITIALLY DEFERRED",
    "ON DELETE CASCADE ON UPDATE CASCADE",
    "ON DELETE SET NULL ON UPDATE SET NULL",
    "ON DELETE SET DEFAULT ON UPDATE RESTRICT",
]
ROWS = """
    INSERT INTO team VALUES (1, NULL), (2, NULL), (3, NULL);
    INSERT INTO person VALUES (1, 'a', 1, NULL), (2, 'b', 1, 1), (3, 'c', 2, 2), (4, 'd', 3, 1), (5, 'e', 1, 5);
    UPDATE team SET head = 3 WHERE id = 2;
    INSERT INTO badge VALUES (1, 'c', 2)
"""
WRITES = [
    "UPDATE person SET team = 2 WHERE id = 4",
    "UPDATE person SET team = 9 WHERE id = 4",
    "UPDATE person SET id = 9 WHERE id = 4",
    "UPDATE person SET id = 9 WHERE id = 2",
    "UPDATE person SET id = 9 WHERE id = 5",
    "UPDATE person SET code = 'z' WHERE id = 4",
    "UPDATE person SET code = 'z' WHERE id = 3",
    "UPDATE person SET boss = 3 WHERE id = 4",
    "UPDATE OR REPLACE person SET code = 'c' WHERE id = 4",
    "INSERT INTO person VALUES (4, 'x', 2, NULL) ON CONFLICT DO UPDATE SET team = excluded.team",
    "REPLACE INTO person VALUES (2, 'b', 2, 4)",
    "INSERT INTO person VALUES (6, 'f', 1, 7), (7, 'g', 2, 6)",
    "DELETE FROM person WHERE id = 2",
    "DELETE FROM person WHERE id IN (2, 3)",
    "UPDATE team SET id = 9 WHERE id = 3",
    "UPDATE team SET id = 9 WHERE id = 2",
    "DELETE FROM team WHERE id = 3",
    "DELETE FROM team WHERE id = 2",
]


def program(team: str, boss: str, others: str, *writes: str) -> Program:
    """Return a program that runs each write, reads all rows and rolls back.

    The tables use the given foreign key actions.
    """
    setup = (
        f"CREATE TABLE team (id INTEGER PRIMARY KEY, head INT REFERENCES person {others})",
        "CREATE TABLE person (id INTEGER PRIMARY KEY, code TEXT UNIQUE, "
        f"team INT DEFAULT 1 REFERENCES team {team}, boss INT DEFAULT 1 REFERENCES person {boss})",
        "CREATE TABLE badge (id INTEGER PRIMARY KEY, "
        f"code TEXT REFERENCES person (code) {others}, team INT REFERENCES team {team})",
        ROWS,
    )

    def steps() -> Iterator[Step]:
        for write in writes:
            yield Step(0, "execute", write)
            for table in "team", "person", "badge":
                yield Step(0, "execute", f"SELECT * FROM {table}")
            yield Step(0, "rollback")

    return Program(setup, tuple(steps()), ("serializable",))


def test_update_of_other_key_in_self_referencing_table(checker: Checker) -> None:
    """If an UPDATE changes any key, SQLite also looks up the parent in the same table."""
    assert checker.difference(program("", "", "", *WRITES)) is None


def test_foreign_key_action_combinations(checker: Checker) -> None:
    for actions in islice(product(ACTIONS, repeat=3), 0, None, max(1, round(31 / SCALE))):
        assert checker.difference(program(*actions, *WRITES)) is None, actions


# In each case, the first row on its own would leave an orphan.
@pytest.mark.parametrize(
    ("sql", "rows"),
    [
        ("REPLACE INTO child VALUES (?, ?, 0)", [(5, 9), (5, 1)]),
        (
            "INSERT INTO child VALUES (?, ?, 0) ON CONFLICT DO UPDATE SET parent = excluded.parent",
            [(5, 9), (5, 1)],
        ),
        ("INSERT OR ROLLBACK INTO child VALUES (?, ?, 0)", [(5, 9), (1, 1)]),
        ("INSERT INTO child VALUES (?, ?, ?)", [(5, 9, 0), (6, 1, 6)]),
        ("REPLACE INTO parent VALUES (?, ?)", [(2, "a"), (1, "b")]),
        ("INSERT INTO inbox VALUES (?, ?)", [(5, 2), (2, 1)]),
    ],
    ids=["replace", "upsert", "or rollback", "raise", "parent", "trigger"],
)
def test_a_later_row_of_executemany_hides_no_orphan(
    checker: Checker, sql: str, rows: list[tuple[object, ...]]
) -> None:
    setup = [
        "CREATE TABLE parent (id INTEGER PRIMARY KEY, name UNIQUE)",
        "CREATE TABLE child (id INTEGER PRIMARY KEY, parent REFERENCES parent, n)",
        "CREATE TABLE inbox (id, parent)",
        "CREATE TRIGGER sorted AFTER INSERT ON inbox BEGIN INSERT INTO parent VALUES (new.id, NULL); "
        "INSERT INTO child VALUES (new.id, new.parent, 0); END",
        "INSERT INTO parent VALUES (1, 'a'); INSERT INTO child VALUES (1, 1, 0)",
    ]
    if len(rows[0]) == 3:
        setup.append(
            "CREATE TRIGGER six AFTER INSERT ON child WHEN new.n = 6 BEGIN SELECT RAISE(ROLLBACK, 'six'); END"
        )
    write = Step(0, "executemany", sql, rows)
    # After a write with LIMIT in a subquery, later writes run on the server as dry runs.
    other = "UPDATE child SET n = 1 WHERE id IN (SELECT id FROM child LIMIT 1)"
    steps = (write, Step(0, "begin"), Step(0, "execute", other), write, Step(0, "commit"))
    assert checker.difference(Program(tuple(setup), steps, ("autocommit",))) is None


@pytest.mark.parametrize(
    ("setup", "sql", "rows"),
    [
        (
            "CREATE TABLE child (id, parent REFERENCES parent); CREATE VIEW inbox AS SELECT * FROM child; "
            "CREATE TRIGGER sorted INSTEAD OF INSERT ON inbox BEGIN INSERT INTO parent VALUES (new.id, NULL); "
            "INSERT INTO child VALUES (new.id, new.parent); END",
            "INSERT INTO inbox VALUES (?, ?)",
            [(5, 6), (6, 1)],
        ),
        (
            "CREATE TABLE child (name REFERENCES parent (name)); INSERT INTO child VALUES ('a')",
            "INSERT INTO parent VALUES (?, ?) ON CONFLICT (id) DO UPDATE SET name = excluded.name",
            [(1, "c"), (2, "a")],
        ),
        (
            "CREATE TABLE child (parent REFERENCES parent ON UPDATE CASCADE); INSERT INTO child VALUES (1)",
            "REPLACE INTO parent VALUES (?, ?)",
            [(3, "a"), (1, "c")],
        ),
        (
            "CREATE TABLE child (id INTEGER PRIMARY KEY, parent REFERENCES parent ON DELETE CASCADE); "
            "CREATE TABLE note (child REFERENCES child, parent REFERENCES parent ON DELETE CASCADE); "
            "INSERT INTO child VALUES (1, 1); INSERT INTO note VALUES (1, 2)",
            "REPLACE INTO parent VALUES (?, ?)",
            [(1, "x"), (2, "y")],
        ),
        (
            "CREATE TABLE child (parent REFERENCES parent); CREATE TABLE event (old, new); "
            "CREATE TRIGGER applied AFTER INSERT ON event BEGIN DELETE FROM parent WHERE id = new.old; "
            "INSERT INTO parent VALUES (new.new, NULL); END; INSERT INTO child VALUES (1)",
            "INSERT INTO event VALUES (?, ?)",
            [(1, 3), (3, 1)],
        ),
    ],
    ids=["view", "upsert of a parent", "other action", "grandchild", "deleting trigger"],
)
def test_executemany_hides_no_orphan_of_another_table(
    checker: Checker, setup: str, sql: str, rows: list[tuple[object, ...]]
) -> None:
    parent = "CREATE TABLE parent (id INTEGER PRIMARY KEY, name UNIQUE)"
    tables = (parent, "INSERT INTO parent VALUES (1, 'a'), (2, 'b')", setup)
    steps = (Step(0, "executemany", sql, rows),)
    assert checker.difference(Program(tables, steps, ("autocommit",))) is None
