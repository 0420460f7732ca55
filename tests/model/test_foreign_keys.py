"""Each kind of write on tables with several foreign keys: trees, cycles and diamonds."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice, product

import pytest

from tests.model.program import Program, Step
from tests.model.search import Checker
from tests.properties import SCALE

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
    """Return a transaction for each write, on tables with these actions. Each shows all rows, and is undone."""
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


def test_another_key_of_a_tree(checker: Checker) -> None:
    """If an UPDATE changes any key, SQLite also looks for the parent in the same table."""
    assert checker.difference(program("", "", "", *WRITES)) is None


def test_actions(checker: Checker) -> None:
    for actions in islice(product(ACTIONS, repeat=3), 0, None, max(1, round(31 / SCALE))):
        assert checker.difference(program(*actions, *WRITES)) is None, actions
