"""The statements for the queue of locks. A lock only says who goes first; a commit is validated all the same.

A ticket has a number, names, and a counter of beats. It has its lock when no ticket with a lower number is in its
way. Its process raises the counter while it lives, and waiters delete a ticket whose counter stands still.

The lock of the whole database also stops writers that have asked for no lock. The *gate*, a row of the version
table, counts its tickets, and each write checks that row. So these tickets must be the same on all nodes: no
statement that a node may refuse decides about them (`leave`).
"""

from __future__ import annotations

from collections.abc import Iterable

from pyrqlite._database.versions import FAIL_AS_LOCKED, GATE
from pyrqlite._plan.driver_tables import QUEUE, VERSIONS
from pyrqlite._protocol.messages import Item, dumps
from pyrqlite._sql.identifiers import fold

WHOLE_DATABASE = frozenset("*")
# Of a write that the gate has refused. Such tickets wait only for the whole database, and do not close the gate.
# Else each writer would make the next one take a ticket, for good.
ONE_WRITE = frozenset("+")

_IN = "IN (SELECT value FROM temp.json_each(?))"
_CLOSES_GATE = "name = '*' AND NOT is_leaving"
# It has to follow each statement that adds or removes a ticket for the whole database.
SET_GATE = f"REPLACE INTO {VERSIONS} SELECT '{GATE}', count(*) FROM {QUEUE} WHERE {_CLOSES_GATE}"


def named_lock(name: str) -> frozenset[str]:
    """Return the name of a lock that the application has named."""
    return frozenset({f"lock {fold(name)}"})


def in_the_way(names: frozenset[str]) -> frozenset[str]:
    """Return the names of the tickets for which a ticket with these names waits."""
    if names == ONE_WRITE:
        return WHOLE_DATABASE
    return names | ONE_WRITE if names == WHOLE_DATABASE else names


def _array(values: Iterable[str] | Iterable[int]) -> str:
    return dumps(sorted(values)).decode()


def take(ticket: int, names: Iterable[str]) -> Item:
    """Return the statement that puts a ticket at the end of the queue, unless it is there."""
    last = f"(SELECT coalesce(max(number), 0) + 1 FROM {QUEUE})"
    text = f"INSERT OR IGNORE INTO {QUEUE} SELECT ?, value, {last}, 0, 0 FROM temp.json_each(?)"
    return [text, ticket, _array(names)]


def ahead(ticket: int, names: frozenset[str]) -> Item:
    """Return the query for the ids and counters of this ticket and of those that it waits for, in their order."""
    own = f"(SELECT number FROM {QUEUE} WHERE ticket = ?)"
    text = (
        f"SELECT DISTINCT ticket, beats FROM {QUEUE} "
        f"WHERE ticket = ? OR name {_IN} AND (is_leaving OR number < {own}) ORDER BY number"
    )
    return [text, ticket, _array(in_the_way(names)), ticket]


def others_with(names: Iterable[str], own: Iterable[int]) -> Item:
    """Return the query whether other tickets than the `own` ones have any of these names."""
    text = f"SELECT count(*) FROM {QUEUE} WHERE name {_IN} AND ticket NOT {_IN}"
    return [text, _array(names), _array(own)]


def count_waiting(names: Iterable[str]) -> Item:
    """Return a statement that changes nothing, and whose count is the number of tickets for these names."""
    asked = sorted(names)
    marks = ",".join("?" * len(asked))
    return [f"UPDATE {QUEUE} SET beats = beats WHERE name IN ({marks})", *asked]


def beat(tickets: Iterable[int]) -> Item:
    """Return the statement that shows that the process of these tickets lives."""
    return [f"UPDATE {QUEUE} SET beats = beats + 1 WHERE ticket {_IN}", _array(tickets)]


def evict(ticket: int, beats: int) -> Item:
    """Return the statement that deletes a ticket, unless a beat was waiting in the Raft log meanwhile."""
    return [f"DELETE FROM {QUEUE} WHERE ticket = ? AND beats = ?", ticket, beats]


def release(tickets: Iterable[int]) -> Item:
    """Return the statement that deletes these tickets."""
    found = sorted(tickets)
    return [f"DELETE FROM {QUEUE} WHERE ticket IN ({','.join('?' * len(found))})", *found]


def forget(issued: range, living: Iterable[int]) -> Item:
    """Return the statement that deletes the tickets that a process has issued, except for the living ones."""
    text = f"DELETE FROM {QUEUE} WHERE ticket >= ? AND ticket < ? AND ticket NOT {_IN}"
    return [text, issued.start, issued.stop, _array(living)]


def leave(ticket: int) -> list[Item]:
    """Return what a write with a ticket for the database sends in place of the check of the gate.

    It fails if another ticket has the database. Else this one stops to count, and that stays even if the write
    fails: a node that refuses the write must not keep the gate closed, and drop all later writes. Waiters go on
    only when the write has deleted the ticket, so that they read what it has written.
    """
    own = f"SELECT 1 FROM {QUEUE} WHERE ticket = ? AND NOT is_leaving AND number <= other.number"
    return [
        [
            f"SELECT {FAIL_AS_LOCKED} FROM {QUEUE} AS other WHERE {_CLOSES_GATE} AND NOT EXISTS ({own})",
            ticket,
        ],
        [f"UPDATE {QUEUE} SET is_leaving = 1 WHERE ticket = ?", ticket],
        SET_GATE,
    ]


def come_back(ticket: int, names: frozenset[str]) -> Item:
    """Return the statement that puts a ticket first again, after the leader has refused its write."""
    first = f"(SELECT coalesce(min(number), 0) - 1 FROM {QUEUE})"
    return [f"REPLACE INTO {QUEUE} VALUES (?, ?, {first}, 0, 0)", ticket, *names]
