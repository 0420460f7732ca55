"""Check the documented table of anomalies.

Each schedule returns whether its anomaly occurred.
"""

import re
from collections.abc import Callable
from typing import Any

import pytest

from pyrqlite import Connection, SerializationError
from tests import ROOT
from tests.integration.driver.with_replica import replica_is_quick
from tests.support.clients import Connect
from tests.support.io_modes import asyncio_is_slow

pytestmark = pytest.mark.main

has_replica = replica_is_quick
io_mode = asyncio_is_slow

PAGE = (ROOT / "docs" / "limits.md").read_text(encoding="utf-8")
HEADER, _, *ROWS = (
    [cell.strip(" `") for cell in line.strip("|").split("|")]
    for line in re.findall(r"^\|.*", PAGE.split("## Anomalies")[1].split("\n## ")[0], re.MULTILINE)
)
TABLE = {row[0]: dict(zip(HEADER[2:], row[2:], strict=True)) for row in ROWS}
LEVELS = ("SERIALIZABLE", "READ COMMITTED", "AUTOCOMMIT")


class Client:
    """A transaction that ignores all statements after a conflict."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._has_failed = False

    def run(self, sql: str, *values: Any) -> list[Any]:
        try:
            if not self._has_failed:
                cursor = self._connection.execute(sql, values)
                return cursor.fetchall() if cursor.description else []
        except SerializationError:
            self.rollback()
        return []

    def get(self, key: int) -> int | None:
        rows = self.run("SELECT a FROM t WHERE id = ?", key)
        return rows[0][0] if rows else None

    def set(self, key: int, value: int) -> None:
        self.run("UPDATE t SET a = ? WHERE id = ?", value, key)

    def large(self) -> list[Any]:
        return self.run("SELECT id FROM t WHERE a > 500")

    def insert_large(self, key: int) -> None:
        self.run("INSERT INTO t (id, a) VALUES (?, 900)", key)

    def commit(self) -> bool:
        try:
            self._connection.commit()
        except SerializationError:
            self.rollback()
        return not self._has_failed

    def rollback(self) -> None:
        self._connection.rollback()
        self._has_failed = True


# Rows 1 and 2 start with the values 100 and 200.


def write_cycle(ann: Client, bob: Client, cy: Client) -> bool:
    ann.set(1, 101)
    bob.set(1, 102)
    bob.set(2, 202)
    ann.set(2, 201)
    assert any([ann.commit(), bob.commit()])
    return (cy.get(1), cy.get(2)) not in [(101, 201), (102, 202)]


def aborted_read(ann: Client, bob: Client, cy: Client) -> bool:
    ann.set(1, 101)
    seen = [bob.get(1)]
    ann.rollback()
    return [*seen, bob.get(1)] != [100, 100]


def intermediate_read(ann: Client, bob: Client, cy: Client) -> bool:
    ann.set(1, 101)
    seen = [bob.get(1)]
    ann.set(1, 102)
    assert ann.commit()
    return 101 in [*seen, bob.get(1)]


def circular_information_flow(ann: Client, bob: Client, cy: Client) -> bool:
    ann.set(1, 101)
    bob.set(2, 202)
    seen = (ann.get(2), bob.get(1))
    assert any([ann.commit(), bob.commit()])
    return seen != (200, 100)


def observed_transaction_vanishes(ann: Client, bob: Client, cy: Client) -> bool:
    ann.set(1, 101)
    ann.set(2, 201)
    assert ann.commit()
    bob.set(1, 102)
    seen = [cy.get(1), cy.get(2)]
    bob.set(2, 202)
    assert bob.commit()
    seen += [cy.get(2), cy.get(1)]
    writers = [value % 100 for value in seen if value is not None]
    return writers != sorted(writers)


def predicate_many_preceders(ann: Client, bob: Client, cy: Client) -> bool:
    before = ann.large()
    bob.insert_large(3)
    assert bob.commit()
    return ann.large() != before and ann.commit()


def lost_update(ann: Client, bob: Client, cy: Client) -> bool:
    assert (ann.get(1), bob.get(1)) == (100, 100)
    ann.set(1, 101)
    bob.set(1, 101)
    assert ann.commit()
    return bob.commit()


def read_skew(ann: Client, bob: Client, cy: Client) -> bool:
    first = ann.get(1)
    bob.set(1, 50)
    bob.set(2, 250)
    assert bob.commit()
    return (first, ann.get(2)) == (100, 250) and ann.commit()


def write_skew(ann: Client, bob: Client, cy: Client) -> bool:
    assert [(client.get(1), client.get(2)) for client in (ann, bob)] == [(100, 200)] * 2
    ann.set(1, 0)
    bob.set(2, 0)
    assert ann.commit()
    return bob.commit()


def anti_dependency_cycle(ann: Client, bob: Client, cy: Client) -> bool:
    assert ann.large() == bob.large() == []
    ann.insert_large(3)
    bob.insert_large(4)
    assert ann.commit()
    return bob.commit()


SCHEDULES: dict[str, Callable[[Client, Client, Client], bool]] = {
    "G0": write_cycle,
    "G1a": aborted_read,
    "G1b": intermediate_read,
    "G1c": circular_information_flow,
    "OTV": observed_transaction_vanishes,
    "PMP": predicate_many_preceders,
    "P4": lost_update,
    "G-single": read_skew,
    "G2-item": write_skew,
    "G2": anti_dependency_cycle,
}


def test_table_has_each_anomaly_and_level() -> None:
    assert (list(TABLE), tuple(HEADER[2:])) == (list(SCHEDULES), LEVELS)


@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize("anomaly", SCHEDULES)
def test_documented_table_matches_behavior(
    anomaly: str, level: str, connect: Connect, other: Connection
) -> None:
    for begins in (False,) if level == "AUTOCOMMIT" else (False, True):
        other.executescript("DELETE FROM t; INSERT INTO t (id, a) VALUES (1, 100), (2, 200)")
        connections = [connect(isolation_level=level) for _ in range(3)]
        for connection in connections if begins else ():
            connection.execute("BEGIN")
        has_occurred = SCHEDULES[anomaly](*map(Client, connections))
        assert ("possible" if has_occurred else "prevented") == TABLE[anomaly][level]
        for connection in connections:
            connection.rollback()
