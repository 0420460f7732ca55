"""Load the schema: once for all connections of a process, and again when it may be old."""

from __future__ import annotations

from collections.abc import Sequence

from pyrqlite._engine.dry_run import dry_run
from pyrqlite._engine.session import Session, send_query
from pyrqlite._engine.transaction.versions import CLOCK
from pyrqlite._protocol.capabilities import CAPABILITIES_QUERY
from pyrqlite._protocol.messages import Item, Result, first_error
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.schema import SCHEMA_QUERIES, Column, Schema, Table, View, schema_from_rows
from pyrqlite._transport.io import Flow
from pyrqlite.errors import OperationalError


def current_schema(session: Session) -> Flow[Schema | None]:
    """Return the schema as it was at most a minute ago; None if the user may not read it.

    It is read at the level strong: at any other level, a node that has just started may show an older one.
    """
    cache = session.database.schema_cache
    if cache.is_fresh():
        return cache.schema
    items: list[Item] = [*SCHEMA_QUERIES, CAPABILITIES_QUERY, CLOCK]
    try:
        answer = yield from send_query(session, items, "strong")
    except OperationalError as error:
        if error.http_status != 401:
            raise
        cache.put(None)
        return None
    *results, capabilities, clock = answer.results
    session.database.capabilities.note_result(capabilities)
    cache.put(schema_from_results(results, cache.schema), session.database.clock.read(clock))
    return cache.schema


def schema_from_results(results: Sequence[Result], previous: Schema | None) -> Schema:
    """Return the schema from the results of SCHEMA_QUERIES. It shares what is the same with the previous one."""
    texts = [result.check().values[0][0] for result in results]
    return schema_from_rows(texts, previous)


def schema_after(session: Session, items: Sequence[Item]) -> Flow[Schema]:
    """Return the schema as it would be after these statements, by a dry run."""
    asked = [*items, *SCHEMA_QUERIES]
    results = (yield from dry_run(session, asked)).results
    error = first_error(results[: len(items)])
    if error is not None:
        raise error
    return schema_from_results(results[len(items) :], session.database.schema_cache.schema)


def learn_columns(session: Session, schema: Schema, view: View | Table) -> Flow[None]:
    """Add the columns of a view or a virtual table to `schema.described`.

    The schema's own queries leave them out, since one broken view would fail them all.
    """
    if view in schema.described:
        return
    items: list[Item] = [SCHEMA_QUERIES[0], f"SELECT * FROM {quote_name(view.name)} LIMIT 0"]
    answer = yield from send_query(session, items, "strong")
    result = answer.results[-1]
    columns = [
        Column(name, declared, False, None, 0, 0)
        for name, declared in zip(result.columns or (), result.types, strict=True)
    ]
    # If the view is broken, every statement that uses it fails anyway.
    schema.described[view] = (
        Table(view.name, "view", view.sql, False, False, tuple(columns), (), ())
        if columns
        else None
    )
