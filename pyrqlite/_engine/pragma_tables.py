"""Give a `pragma_*` table the rows of its PRAGMA, if the server's table would have other rows.

The server knows neither the settings that the driver emulates, nor Python's functions.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from pyrqlite._database.state.session import CallOptions, CursorResult
from pyrqlite._engine.engine_session import EngineSession, Server
from pyrqlite._plan.stable_column_names import rewrite
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_name, quote_string
from pyrqlite._sql.parameters import ParameterSets
from pyrqlite._sql.statement import EMULATED_TABLES, Statement, parse
from pyrqlite._sql.text_edits import Edit
from pyrqlite._transport.sans_io import Flow


def run_with_pragma_rows(
    session: EngineSession,
    query: Statement,
    parameter_sets: ParameterSets,
    options: CallOptions,
    run: Server,
) -> Flow[CursorResult]:
    """Run the PRAGMA of each emulated table in `query`, and then the query with their rows."""
    edits = []
    for source, name in _emulated_sources(query):
        if name == "pragma_function_list" and not (session.client and session.client.names):
            continue  # the server's list is complete

        pragma = parse(name.replace("pragma_", "PRAGMA "))
        cursor_result = yield from run(session, pragma, [()], options.replace(batch_rows=0))
        alias = "" if source.alias else f" AS {name}"
        table = source.relation
        edits.append(Edit(table.start, table.stop, f"({_as_query(cursor_result)}){alias}"))

    rewritten = replace(
        rewrite(query, edits),
        locks=query.locks,
        locking=query.locking,
        has_emulated_table=False,
        recurs=False,
    )
    return (yield from run(session, rewritten, parameter_sets, options))


def _emulated_sources(query: Statement) -> Iterator[tuple[tree.Source, str]]:
    """Yield each emulated table that has no arguments, with its name."""
    for source in query.tree.walk(tree.Source):
        match source.relation:
            case tree.TableRef(name, None | tree.Parentheses([])) if name.folded in EMULATED_TABLES:
                yield source, name.folded


def _as_query(cursor_result: CursorResult) -> str:
    """Return a query with the result of a PRAGMA, which has at least one row."""
    columns = ", ".join(
        f"column{number} AS {quote_name(name)}"
        for number, (name, _) in enumerate(cursor_result.columns or (), 1)
    )
    rows = [", ".join(map(_literal, row)) for row in cursor_result.rows]
    return f"SELECT {columns} FROM (VALUES ({'), ('.join(rows)}))"


def _literal(value: str | int) -> str:
    return quote_string(value) if isinstance(value, str) else str(value)
