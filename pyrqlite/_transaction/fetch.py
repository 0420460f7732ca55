"""The query for a cover, the node that answers it, and its result."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache

from pyrqlite._database import versions
from pyrqlite._database.session import CallOptions, Session, send_statements
from pyrqlite._plan.covers import Cover, Layout, Limits, NeedsServer, Row
from pyrqlite._plan.packing.read import unpack_rows
from pyrqlite._protocol.capabilities import Capabilities
from pyrqlite._protocol.messages import Answer, Item, Result, first_error, item
from pyrqlite._sql.parameters import apply_templates, bind_stored
from pyrqlite._sql.statement import Statement, parse_once
from pyrqlite._transport.io import Flow, Sleep

# Beyond these, a dry run is cheaper. The covers of one request share the second.
_OF_ONE_COVER = Limits(rows=2000, bytes=1 << 20)
_OF_ONE_REQUEST = Limits(rows=20_000, bytes=16 << 20)
_LARGEST_SCALE = 64
LARGEST_LIMITS = Limits(*(limit * _LARGEST_SCALE for limit in _OF_ONE_COVER))
# For covers that have given results already. A plain read may have brought their rows, of any size.
FOR_VALIDATION = LARGEST_LIMITS._replace(bytes=1 << 40)
_CHARACTERS_AT_ONCE = 1 << 18
# For a row that no write has asked for yet.
IN_PASSING = Limits(rows=1, bytes=8192)


def scale_for(cost: int) -> int:
    """Return by how much the limits grow once dry runs have cost as much as a fetch of so many rows."""
    scale = 1
    while cost >= 4 * scale * _OF_ONE_COVER.rows:
        scale *= 4
    return scale


@lru_cache(64)
def limits_for(covers: int, scale: int = 1) -> Limits:
    """Return the limits for each of so many covers in one request."""
    shares = (total // covers for total in _OF_ONE_REQUEST)
    return Limits(
        *(
            min(pair) * min(scale, _LARGEST_SCALE)
            for pair in zip(_OF_ONE_COVER, shares, strict=True)
        )
    )


def fetch_item(layout: Layout, cover: Cover, limits: Limits, capabilities: Capabilities) -> Item:
    """Return the statement that fetches a cover."""
    text = _query(layout, cover, limits, capabilities)
    bound = bind_stored(cover.values)
    if bound.templates:
        text = apply_templates(text, parse_once(text).placeholders, bound.templates)
    return item(text, bound.values)


def fetch_statement(covers: Mapping[Cover, Layout], capabilities: Capabilities) -> Statement:
    """Return an ordinary query of one row, with a value for each cover. The covers share its placeholders."""
    queries = (_query(covers[each], each, LARGEST_LIMITS, capabilities) for each in covers)
    return parse_once("SELECT " + ", ".join(f"({query}) AS r" for query in queries))


def rows_in_value(layout: Layout, value: str | None) -> Sequence[Row]:
    """Return the rows in one value of `fetch_statement`. Raises NeedsServer if they are too large."""
    if value is None:
        rows, size = LARGEST_LIMITS
        raise NeedsServer(
            f"it uses more than {rows:,} rows or {size >> 20} MB of {layout.table.name}"
        )
    return unpack_rows([value])


def _query(layout: Layout, cover: Cover, limits: Limits, capabilities: Capabilities) -> str:
    return layout.fetch_query(cover, limits, long_reals=not capabilities.has_exact_json_reals)


def send_as_one(
    send: Callable[[Sequence[Item]], Flow[Answer]], items: Sequence[Item]
) -> Flow[Answer]:
    """Send CLOCK, the fetch of a cover by columns, and perhaps a probe as one statement.

    The server then needs no transaction, and takes a fifth less time.
    """
    _, fetch, *probes = items
    # No version is NULL, so that marks the rows of the fetch.
    texts, values = [versions.CLOCK, f"SELECT r, NULL FROM ({fetch[0]})"], [*fetch[1:]]
    for probe in probes:
        texts.append(probe[0])
        values += probe[1:]
    [result] = (yield from send([[" UNION ALL ".join(texts), *values]])).results
    if result.error is not None:  # it does not say which part has failed
        return (yield from send(items))
    time, *rows = result.values
    fetched = [[text] for text, version in rows if version is None]
    newer = [row for row in rows if row[1] is not None]
    parts = [[time], fetched, newer] if probes else [[time], fetched]
    return Answer([Result([], [], part, None, 0, None) for part in parts])


def ask_follower(
    session: Session, items: Sequence[Item], options: CallOptions
) -> Flow[Sequence[Result] | None]:
    """Return the results of the clock and of fetches from any node; None if the leader has to be asked.

    That is so unless reads with these options accept a follower, and it has all that this process knows of.
    """
    local, clock = session.database.local, session.database.clock
    if local is not None and options.allows_local and local.knows_clock():
        options = options.replace(level="none")
    if options.read_kind.led:
        return None
    # Without `last_sent`, a client would conflict with its own last commit.
    known = max(clock.latest, clock.last_sent, options.at_least or 0)
    endpoint = options.read_endpoint._replace(is_transaction=True)
    answer = yield from send_statements(
        session, endpoint, items, options.timeout, options.read_kind
    )
    if first_error(answer.results) is not None or clock.read(answer.results[0]) < known:
        return None
    return answer.results


def fetched_rows(cover: Cover, result: Result) -> Sequence[Row]:
    """Return the rows in the result of `fetch_item`. Raises NeedsServer if they are too large, or not exact."""
    return unpack_rows(_texts(cover, result))


def unpack_covers(
    covers: Iterable[Cover], results: Iterable[Result]
) -> Flow[dict[Cover, list[Row] | str]]:
    """Return the rows of each cover, or why there are none. Other tasks get their turns meanwhile."""
    found: dict[Cover, list[Row] | str] = {}
    work = 0
    for cover, result in zip(covers, results, strict=False):
        rows: list[Row] = []
        try:
            for part in _parts(_texts(cover, result)):
                rows += unpack_rows([part])
                if (work := work + len(part)) >= _CHARACTERS_AT_ONCE:
                    work = 0
                    yield Sleep(0)
            found[cover] = rows
        except NeedsServer as reason:
            found[cover] = str(reason)
    return found


def _parts(texts: Iterable[str]) -> Iterator[str]:
    """Cut texts between their rows. JSON has no line break inside a value."""
    for text in texts:
        start = 0
        while (stop := text.find(",\n", start + _CHARACTERS_AT_ONCE)) >= 0:
            yield text[start:stop]
            start = stop + 2
        yield text[start:]


def _texts(cover: Cover, result: Result) -> list[str]:
    if result.error is not None:
        raise NeedsServer(f"the rows of {cover.table} cannot be fetched: {result.error}")
    texts = [text for (text,) in result.values]
    if None in texts:
        raise NeedsServer(f"it uses too many rows of {cover.table}, or too large ones")
    if any("\ufffd" in text for text in texts):
        raise NeedsServer(f"a text in {cover.table} is not valid UTF-8")
    return texts
