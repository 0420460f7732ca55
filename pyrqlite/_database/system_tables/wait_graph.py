"""SQL that finds cycles in the lock queue's wait-for graph.

A ticket acquires all its rows atomically. While a ticket for rows 1 and 2 waits for row 1, it also
prevents row 1's holder from locking row 2. As in PostgreSQL's deadlock detector, such an edge is
*soft*: reordering the queue removes it. Waiting for a lock on a query's condition is also soft,
because that lock only orders waiters. Waiting for any other granted lock is a *hard* edge.

A waiting ticket moves to the front of the queue if all its edges are soft, and every transaction
that blocks it is itself waiting, directly or indirectly, for the ticket's transaction. As a result:

- No row is granted twice. The statement that moves a ticket rechecks the graph, so it is safe even
  if delayed or repeated.
- The queue stays fair. A waiter is only overtaken by a transaction that it was already waiting for.
- Only cycles of hard edges remain. In any other cycle, following the hard edges leads to a lock
  holder with only soft edges, which then moves to the front.
"""

from pyrqlite._plan.binding.system_table_names import QUEUE
from pyrqlite._protocol.messages import WireStatement
from pyrqlite._sql.minify import one_line

# A ticket id consists of a transaction id followed by a serial number with this many bits.
_SERIAL_BITS = 20

# The database lock is omitted because it never waits for rows. Condition locks are named after
# conflict ranges, which end in * or a digit.
_EDGES = f"""
    request AS MATERIALIZED (
        SELECT ticket, ticket >> {_SERIAL_BITS} AS owner, number, name, ltrim(name, '~') AS resource
        FROM {QUEUE} WHERE name NOT IN ('*', '+', '%')
    ), wait AS MATERIALIZED (
        SELECT DISTINCT a.ticket, a.owner AS waiter, b.ticket AS ahead, b.owner AS blocker,
            a.name = b.name AND a.name GLOB '*[*0-9]' AND a.name NOT GLOB 'lock *' AS is_condition
        FROM request AS a JOIN request AS b USING (resource)
        WHERE b.number < a.number AND a.owner != b.owner AND resource IN (a.name, b.name)
    ), edge AS MATERIALIZED (
        SELECT *, is_condition OR ahead IN (SELECT ticket FROM wait) AS is_soft FROM wait
    )
"""
_MAY_OVERTAKE = one_line(f"""
    WITH RECURSIVE {_EDGES}, behind(owner) AS (
        SELECT ?1 >> {_SERIAL_BITS} UNION SELECT waiter FROM edge JOIN behind ON blocker = owner
    )
    SELECT min(is_soft AND blocker IN (SELECT owner FROM behind)) AND NOT EXISTS (
        SELECT 1 FROM {QUEUE} WHERE name = '*' AND number < (SELECT number FROM {QUEUE} WHERE ticket = ?1)
    ) FROM edge WHERE ticket = ?1
""")
_IS_DEADLOCKED = one_line(f"""
    WITH RECURSIVE {_EDGES}, awaited(owner) AS (
        SELECT blocker FROM edge WHERE ticket = ?1 AND NOT is_soft
        UNION SELECT blocker FROM edge JOIN awaited ON waiter = owner WHERE NOT is_soft
    )
    SELECT 1 FROM awaited WHERE owner = ?1 >> {_SERIAL_BITS}
""")


def next_ticket_id(previous: int) -> int:
    """Return the id for the next ticket of the same transaction."""
    mask = (1 << _SERIAL_BITS) - 1
    return (previous & ~mask) | ((previous + 1) & mask)


def may_overtake(ticket: int) -> WireStatement:
    """Return a query whose value is 1 if `overtake` would move this ticket."""
    return [_MAY_OVERTAKE, ticket]


def overtake(ticket: int) -> WireStatement:
    """Return a statement that breaks a wait cycle by moving `ticket` to the front of the queue.

    The statement has no effect unless the conditions in the module docstring are met.
    """
    front = f"(SELECT min(number) - 1 FROM {QUEUE})"
    return [f"UPDATE {QUEUE} SET number = {front} WHERE ticket = ?1 AND ({_MAY_OVERTAKE})", ticket]


def is_deadlocked(ticket: int) -> WireStatement:
    """Return a query whose value is 1 if this ticket is in a cycle of hard edges."""
    return [_IS_DEADLOCKED, ticket]
