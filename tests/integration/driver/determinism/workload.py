"""Transactions that record their number in a table, to show which nodes applied them."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

import pyrqlite
from pyrqlite import Connection, SerializationError
from tests.support.node_contents import replay, rows, wait_for_replication
from tests.support.rqlited import RqlitedCluster

Body = Callable[[Connection], Any]
DONE = "CREATE TABLE done(id INTEGER PRIMARY KEY)"


@contextmanager
def connect_to_cluster(cluster: RqlitedCluster, **options: Any) -> Iterator[Connection]:
    """Connect to all nodes. Autocommit is off by default."""
    connection = pyrqlite.connect(
        **{"host": ",".join(cluster.hosts), "autocommit": False, **options}
    )
    try:
        yield connection
    finally:
        connection.rollback()
        connection.close()


@dataclass
class Outcomes:
    """The numbers of acknowledged and refused transactions.

    `before` and `after` list the numbers stored on each node before and after a log replay.
    """

    acknowledged: set[int] = field(default_factory=set)
    refused: set[int] = field(default_factory=set)
    before: list[set[int]] = field(default_factory=list)
    after: list[set[int]] = field(default_factory=list)

    @property
    def kept(self) -> bool:
        """Whether all nodes have exactly the acknowledged transactions, before and after replay."""
        return all(held == self.acknowledged for held in (*self.before, *self.after))


def run(cluster: RqlitedCluster, body: Body, count: int = 5, **options: Any) -> Outcomes:
    """Run `body` in `count` numbered transactions, then replay the log on every node."""
    outcomes = Outcomes()
    with connect_to_cluster(cluster, **options) as connection:
        for number in range(count):
            body(connection)
            connection.execute("INSERT INTO done VALUES (?)", (number,))
            try:
                connection.commit()
            except SerializationError:
                connection.rollback()
                outcomes.refused.add(number)
            else:
                outcomes.acknowledged.add(number)
    wait_for_replication(cluster)
    outcomes.before = stored_transactions(cluster)
    replay(cluster)
    outcomes.after = stored_transactions(cluster)
    return outcomes


def stored_transactions(cluster: RqlitedCluster) -> list[set[int]]:
    """Return the transaction numbers stored on each node."""
    return [{number for (number,) in rows(node, "SELECT id FROM done")} for node in cluster.nodes]
