"""Shared reads: queries by key that wait at the same time go as one statement, in a group (`groups.py`).

Only a query that finds at most one row, by an index, and computes nothing, is shared. So no member delays another.
Each member gets the response that it would have got alone. If anything fails, all are sent alone.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from functools import partial
from typing import Any

from pyrqlite._plan.packing.columns import ManyKeys
from pyrqlite._protocol.messages import Item, dumps, loads
from pyrqlite._transport.io import Request, Response, Split

# While fewer reads by key are under way, another one goes at once, and alone.
MOST_ALONE = 4


class SharedRead:
    """The part of a request whose last statement is a query by key. `sender` tells who may share it."""

    __slots__ = ("_before", "_form", "_values", "kind")

    def __init__(self, sender: Hashable, form: ManyKeys, items: Sequence[Item]) -> None:
        self._before, self._values = items[:-1], items[-1][1:]
        self._form = form
        self.kind: Hashable = (sender, form, *self._before)

    def merge(self, parts: Sequence[SharedRead], request: Request) -> tuple[Request, Split]:
        """Return one request for these parts, and how to split its response."""
        query: list[Any] = [self._form.query(len(parts))]
        for part in parts:
            query += part._values
        merged = request._replace(body=dumps([*self._before, query]))
        return merged, partial(_split, len(parts))


def _split(count: int, response: Response) -> Sequence[Response | None]:
    """Return the response of each member; None for all unless the query has succeeded."""
    try:
        *before, result = loads(response.body)["results"]
        version, *rows = result["values"]
    except (ValueError, TypeError, KeyError):
        return [None] * count
    if response.status != 200 or "error" in result or len(rows) != count:
        return [None] * count
    shares = []
    for row in rows:
        values = [version] if row == [None] else [version, row]
        body = dumps({"results": [*before, {"values": values}]})
        shares.append(Response(200, response.headers, body, response.node))
    return shares
