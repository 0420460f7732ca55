"""The query for a cover, and its result."""

from __future__ import annotations

from collections.abc import Sequence

from pyrqlite._plan.packed_read import unpack_rows
from pyrqlite._plan.workspace.covers import Cover, Layout, Limits, NeedsServer, Row
from pyrqlite._protocol.capabilities import Capabilities
from pyrqlite._protocol.messages import Item, Result, item
from pyrqlite._sql.parameters import apply_templates, bind_stored
from pyrqlite._sql.statement import parse_once

# Beyond these, a dry run is cheaper. The covers of one request share the second.
_OF_ONE_COVER = Limits(rows=2000, bytes=1 << 20)
_OF_ONE_REQUEST = Limits(rows=20_000, bytes=16 << 20)
# For a row that no write has asked for yet.
IN_PASSING = Limits(rows=1, bytes=8192)


def limits_for(covers: int) -> Limits:
    """Return the limits for each of so many covers in one request."""
    shares = (total // covers for total in _OF_ONE_REQUEST)
    return Limits(*map(min, _OF_ONE_COVER, shares))


def fetch_item(layout: Layout, cover: Cover, limits: Limits, capabilities: Capabilities) -> Item:
    """Return the statement that fetches a cover."""
    text = layout.fetch_query(cover, limits, long_reals=not capabilities.has_exact_json_reals)
    bound = bind_stored(cover.values)
    if bound.templates:
        text = apply_templates(text, parse_once(text).placeholders, bound.templates)
    return item(text, bound.values)


def fetched_rows(cover: Cover, result: Result) -> Sequence[Row]:
    """Return the rows in the result of `fetch_item`. Raises NeedsServer if they are too large, or not exact."""
    if result.error is not None:
        raise NeedsServer(f"the rows of {cover.table} cannot be fetched: {result.error}")
    texts = [text for (text,) in result.values]
    if None in texts:
        raise NeedsServer(f"it uses too many rows of {cover.table}, or too large ones")
    if any("\ufffd" in text for text in texts):
        raise NeedsServer(f"a text in {cover.table} may not be valid UTF-8")
    return unpack_rows(texts)
