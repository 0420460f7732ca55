"""Refuse writes during an upgrade, while a node that has skipped some is running.

A node silently skips a write that its version rejects. So while the versions differ, each process
regularly copies the write count to another row, next to a token, and compares the nodes' copies.

| rule | without it |
|---|---|
| Only copies with the same token are compared | a node that lags or restarts would seem to have skipped writes |
| The token depends on the previous token | a request that is sent twice would give two counts the same token |
| The row is negative | it would be mistaken for the version of a changed range |

This adds one Raft entry every five seconds for each process that writes.
"""

import secrets
from collections import defaultdict

from pyrqlite._database.delivery.each_node import row_from_each_node
from pyrqlite._database.delivery.send import send_repeatable
from pyrqlite._database.state.session import Session
from pyrqlite._database.system_tables.version_table import (
    COUNT_MODULUS,
    WRITE_COUNT,
    nodes_with_fewer_writes,
)
from pyrqlite._plan.binding.system_table_names import VERSIONS
from pyrqlite._runtime import monotonic
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import OperationalError

# The time between comparisons: usually, and while writes are refused.
_INTERVAL_SECONDS = 5.0
_REFUSAL_SECONDS = 1.0
# A paused node delays one write in each interval by this long.
_WAIT_SECONDS = 0.5

_NAME = "_pyrqlite_count"
_TOKEN_BITS = 40
_STORED = f"(SELECT n FROM {VERSIONS} WHERE name = '{_NAME}')"
# The old token plus a random step, wrapped around to a negative number. The shift removes the count,
# in which the nodes may differ.
_OLD_TOKEN = f"(coalesce({_STORED}, 0) >> {COUNT_MODULUS.bit_length() - 1})"
_TOKEN = f"(({_OLD_TOKEN} + ?) | {-1 << _TOKEN_BITS})"
_COPY = f"REPLACE INTO {VERSIONS} VALUES ('{_NAME}', {_TOKEN} * {COUNT_MODULUS} + {WRITE_COUNT})"


def refuse_after_skipped_writes(session: Session) -> Flow[None]:
    """Raise OperationalError if a node that responds has applied fewer writes than another."""
    capabilities = session.database.capabilities
    if monotonic.now() >= capabilities.next_comparison:
        capabilities.next_comparison = monotonic.now() + _INTERVAL_SECONDS
        yield from _compare(session)

    if capabilities.skipping_nodes:
        raise OperationalError(
            f"the nodes run different versions, and node {capabilities.skipping_nodes[0]} has "
            "skipped writes that others have applied: stop that node, and repair it. "
            "Nothing was written"
        )


def _compare(session: Session) -> Flow[None]:
    seconds = _WAIT_SECONDS
    if session.options.deadline:
        seconds = min(seconds, session.options.deadline / 4)
    rows = yield from row_from_each_node(session, f"SELECT {_STORED}", seconds)

    counts_by_token = defaultdict[int, dict[str, int]](dict)
    for node, [stored] in rows.items():
        if stored is not None:
            token, count = divmod(stored, COUNT_MODULUS)
            counts_by_token[token][str(node)] = count

    capabilities = session.database.capabilities
    capabilities.skipping_nodes = [
        node for counts in counts_by_token.values() for node in nodes_with_fewer_writes(counts)
    ]
    if capabilities.skipping_nodes:
        capabilities.next_comparison = monotonic.now() + _REFUSAL_SECONDS
    elif len(rows) > 1:
        yield from send_repeatable(session, [[_COPY, 1 + secrets.randbits(_TOKEN_BITS - 1)]])
